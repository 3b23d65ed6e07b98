import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.*;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.services.*;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.TimeUnit;

class ProbeServer {
  static final HealthStatusManager health = new HealthStatusManager();

  static class Answer extends ServerCall.Listener<byte[]> {
    final ServerCall<byte[], byte[]> call;
    final Metadata headers;
    byte[] request; // null if the call gets no reply

    Answer(ServerCall<byte[], byte[]> call, Metadata headers) {
      this.call = call;
      this.headers = headers;
      call.request(2);
    }

    String header(String name) {
      return headers.get(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER));
    }

    boolean is(String method) {
      return method.equals(call.getMethodDescriptor().getBareMethodName());
    }

    void sendHeaders() {
      if ("gzip".equals(header("grpc-encoding"))) {
        call.setCompression("gzip");
      }
      call.sendHeaders(new Metadata());
    }

    void reply() {
      var deadline = Context.current().getDeadline();
      long leftMs = deadline == null ? 0 : deadline.timeRemaining(TimeUnit.MILLISECONDS);
      var facts = ProcessHandle.current().pid() + " " + leftMs + " " + header("grpc-encoding");
      call.sendMessage((facts + " " + new String(request, UTF_8)).getBytes(UTF_8));
    }

    @Override
    public void onMessage(byte[] message) {
      boolean isFirst = header("grpc-previous-rpc-attempts") == null;
      if (is("FailFirst") && isFirst) {
        call.close(Status.UNAVAILABLE.withDescription("first attempt"), new Metadata());
        return;
      }
      if (is("HangFirst") && isFirst) {
        return;
      }
      request = message;
      if (is("StopServing")) {
        health.enterTerminalState();
      } else if (is("Stream")) {
        sendHeaders();
        reply();
      }
    }

    @Override
    public void onHalfClose() {
      if (request == null) {
        return;
      }
      if (!is("Stream")) {
        sendHeaders();
      }
      reply();
      call.close(Status.OK, new Metadata());
    }
  }

  static void stop(Server server) {
    try {
      server.shutdown().awaitTermination();
    } catch (InterruptedException error) {
      server.shutdownNow();
    }
  }

  @SuppressWarnings("deprecation") // v1alpha is the version of reflection that all four libraries serve
  static void serve(int port) throws Exception {
    var service = ServerServiceDefinition.builder("differential.Probe");
    for (var name : List.of("Echo", "Stream", "FailFirst", "HangFirst", "StopServing")) {
      service.addMethod(Main.method("/differential.Probe/" + name), Answer::new);
    }
    var server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", port))
        .directExecutor()
        .maxInboundMessageSize(16384)
        .maxConcurrentCallsPerConnection(100)
        .maxRstFramesPerWindow(500, 60)
        .permitKeepAliveTime(5, TimeUnit.SECONDS)
        .addService(service.build())
        .addService(health.getHealthService())
        .addService(ProtoReflectionService.newInstance())
        .build();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(server)));
    server.start().awaitTermination();
  }
}
