"""The xds:/// programs in Go, Java and Node, which tests/interop/build-grpc-programs builds.

Each reads GRPC_XDS_BOOTSTRAP. It makes one unary call with an empty message for each line of its input, and
prints one line. Tabs separate the fields:

    in:  TARGET  /package.Service/Method  TIMEOUT_MS  [key=value]...
    out: STATUS_CODE  the reply, or the status message

With the arguments `serve HOST:PORT`, it is a server. /matrix.Echo/Get and /matrix.Echo/Put answer "ok",
after as many milliseconds as the header `wait-ms` says.

Both have the keep-alive options of docs/guides/proxyless-grpc.md. PING_TIMEOUT_MS shortens the client's wait.
"""

from tests.support.plugins import external_programs

LANGUAGES = ("go", "java", "node")


def client_command(language):
    return [external_programs.require(f"xds-{language}")]
