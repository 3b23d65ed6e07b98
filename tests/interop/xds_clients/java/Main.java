import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.*;
import io.grpc.stub.*;
import io.grpc.xds.*;
import java.io.*;
import java.util.*;
import java.util.concurrent.*;

/** An xds:/// client and server. tests/support/other_programs/xds_clients.py describes the commands. */
public class Main {
  static class Text implements MethodDescriptor.Marshaller<String> {
    public InputStream stream(String text) {
      return new ByteArrayInputStream(text.getBytes(UTF_8));
    }

    public String parse(InputStream stream) {
      try {
        return new String(stream.readAllBytes(), UTF_8);
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  static MethodDescriptor<String, String> method(String path) {
    return MethodDescriptor.newBuilder(new Text(), new Text())
        .setType(MethodDescriptor.MethodType.UNARY)
        .setFullMethodName(path.substring(1))
        .build();
  }

  static ServerCall.Listener<String> answer(ServerCall<String, String> call, Metadata headers) {
    var waitMs = headers.get(Metadata.Key.of("wait-ms", Metadata.ASCII_STRING_MARSHALLER));
    return ServerCalls.<String, String>asyncUnaryCall((request, reply) ->
        CompletableFuture.delayedExecutor(waitMs == null ? 0 : Long.parseLong(waitMs), TimeUnit.MILLISECONDS)
            .execute(() -> {
              reply.onNext("ok");
              reply.onCompleted();
            })).startCall(call, headers);
  }

  static void serve(String address) throws Exception {
    var service = ServerServiceDefinition.builder("matrix.Echo");
    for (var name : List.of("Get", "Put")) {
      service.addMethod(method("/matrix.Echo/" + name), Main::answer);
    }
    int port = Integer.parseInt(address.substring(address.lastIndexOf(':') + 1));
    var credentials = XdsServerCredentials.create(InsecureServerCredentials.create());
    XdsServerBuilder.forPort(port, credentials)
        .permitKeepAliveTime(5, TimeUnit.SECONDS)
        .permitKeepAliveWithoutCalls(true)
        .addService(service.build()).build().start().awaitTermination();
  }

  static Channel channel(String target) {
    var timeoutMs = Long.parseLong(System.getenv().getOrDefault("PING_TIMEOUT_MS", "20000"));
    return Grpc.newChannelBuilder(target, XdsChannelCredentials.create(InsecureChannelCredentials.create()))
        .keepAliveTime(10, TimeUnit.SECONDS)
        .keepAliveTimeout(timeoutMs, TimeUnit.MILLISECONDS)
        .keepAliveWithoutCalls(true)
        .build();
  }

  static String call(Channel channel, String[] fields) {
    var headers = new Metadata();
    for (var header : Arrays.copyOfRange(fields, 3, fields.length)) {
      var pair = header.split("=", 2);
      headers.put(Metadata.Key.of(pair[0], Metadata.ASCII_STRING_MARSHALLER), pair[1]);
    }
    var withHeaders = ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
    var options = CallOptions.DEFAULT.withDeadlineAfter(Long.parseLong(fields[2]), TimeUnit.MILLISECONDS);
    while (true) {
      try {
        return "0\t" + ClientCalls.blockingUnaryCall(withHeaders, method(fields[1]), options, "");
      } catch (StatusRuntimeException error) {
        if (!isUnsent(error.getStatus()) || options.getDeadline().isExpired()) {
          return error.getStatus().getCode().value() + "\t" + error.getStatus().getDescription();
        }
      }
    }
  }

  /** The call never left this process. docs/reference/data-planes.md has the cause. */
  static boolean isUnsent(Status status) {
    return status.getCode() == Status.Code.INTERNAL
        && String.valueOf(status.getDescription()).startsWith("Too many transparent retries");
  }

  public static void main(String[] arguments) throws Exception {
    if (arguments.length == 2 && arguments[0].equals("serve")) {
      serve(arguments[1]);
    }
    var channels = new HashMap<String, Channel>();
    for (var lines = new Scanner(System.in, UTF_8); lines.hasNextLine(); ) {
      var fields = lines.nextLine().split("\t");
      var channel = channels.computeIfAbsent(fields[0], Main::channel);
      System.out.println(call(channel, fields).replace('\n', ' '));
    }
    System.exit(0);
  }
}
