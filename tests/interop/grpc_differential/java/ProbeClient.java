import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import io.grpc.*;
import java.io.*;
import java.net.*;
import java.util.*;
import java.util.concurrent.TimeUnit;

class ProbeClient {
  static final Gson json = new Gson();

  static class Command {
    @com.google.gson.annotations.SerializedName("do")
    String verb;

    String channel, call, method, request;
    List<String> addresses;
    Map<String, ?> config;
    int timeoutMs, metadataBytes;
    boolean keepAlive, gzip, waitForReady, held;
  }

  record Opened(ManagedChannel channel, CallOptions options) {}

  /** Resolves fixed:///HOST:PORT,HOST:PORT. */
  static class FixedAddresses extends NameResolverProvider {
    protected boolean isAvailable() {
      return true;
    }

    protected int priority() {
      return 0;
    }

    public String getDefaultScheme() {
      return "fixed";
    }

    public NameResolver newNameResolver(URI target, NameResolver.Args arguments) {
      var groups = Arrays.stream(target.getPath().substring(1).split(","))
          .map(address -> address.split(":"))
          .map(parts -> new EquivalentAddressGroup(new InetSocketAddress(parts[0], Integer.parseInt(parts[1]))))
          .toList();
      return new NameResolver() {
        public String getServiceAuthority() {
          return "localhost";
        }

        public void start(Listener2 listener) {
          listener.onResult(ResolutionResult.newBuilder().setAddressesOrError(StatusOr.fromValue(groups)).build());
        }

        public void shutdown() {}
      };
    }
  }

  static Opened open(Command it) {
    var target = "fixed:///" + String.join(",", it.addresses);
    var builder = Grpc.newChannelBuilder(target, InsecureChannelCredentials.create());
    if (it.keepAlive) {
      builder.keepAliveTime(10, TimeUnit.SECONDS);
    }
    var options = it.gzip ? CallOptions.DEFAULT.withCompression("gzip") : CallOptions.DEFAULT;
    return new Opened(builder.defaultServiceConfig(it.config).build(), options);
  }

  static void report(Map<String, ?> event) {
    System.out.println(json.toJson(event));
  }

  static ClientCall<byte[], byte[]> call(Opened opened, Command it) {
    var options = opened.options.withDeadlineAfter(it.timeoutMs, TimeUnit.MILLISECONDS);
    var call = opened.channel.newCall(Main.method(it.method), it.waitForReady ? options.withWaitForReady() : options);
    var headers = new Metadata();
    headers.put(Metadata.Key.of("padding", Metadata.ASCII_STRING_MARSHALLER), "x".repeat(it.metadataBytes));
    call.start(new ClientCall.Listener<>() {
      @Override
      public void onMessage(byte[] reply) {
        report(Map.of("call", it.call, "reply", Base64.getEncoder().encodeToString(reply)));
      }

      @Override
      public void onClose(Status status, Metadata trailers) {
        var details = Objects.toString(status.getDescription(), "");
        report(Map.of("call", it.call, "code", status.getCode().value(), "details", details));
      }
    }, headers);
    call.request(Integer.MAX_VALUE);
    call.sendMessage(Base64.getDecoder().decode(it.request));
    return call;
  }

  static void obeyEachLine() throws IOException {
    NameResolverRegistry.getDefaultRegistry().register(new FixedAddresses());
    var channels = new HashMap<String, Opened>();
    var held = new HashMap<String, ClientCall<byte[], byte[]>>();
    var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line; (line = lines.readLine()) != null; ) {
      var it = json.fromJson(line, Command.class);
      switch (it.verb) {
        case "open" -> channels.put(it.channel, open(it));
        case "close" -> channels.remove(it.channel).channel.shutdownNow();
        case "release" -> held.remove(it.call).halfClose();
        case "call" -> {
          var call = call(channels.get(it.channel), it);
          if (it.held) {
            held.put(it.call, call);
          } else {
            call.halfClose();
          }
        }
      }
    }
  }
}
