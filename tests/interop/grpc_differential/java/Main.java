import io.grpc.MethodDescriptor;
import java.io.*;

/** The differential's client and server in grpc-java. ../README.md describes both. */
public class Main {
  static class Raw implements MethodDescriptor.Marshaller<byte[]> {
    public InputStream stream(byte[] message) {
      return new ByteArrayInputStream(message);
    }

    public byte[] parse(InputStream stream) {
      try {
        return stream.readAllBytes();
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  static MethodDescriptor<byte[], byte[]> method(String path) {
    return MethodDescriptor.newBuilder(new Raw(), new Raw())
        .setType(MethodDescriptor.MethodType.BIDI_STREAMING)
        .setFullMethodName(path.substring(1))
        .build();
  }

  public static void main(String[] arguments) throws Exception {
    if (arguments.length == 2 && arguments[0].equals("serve")) {
      ProbeServer.serve(Integer.parseInt(arguments[1]));
    } else {
      ProbeClient.obeyEachLine();
    }
  }
}
