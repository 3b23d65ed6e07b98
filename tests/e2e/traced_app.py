"""An HTTP application with OpenTelemetry's SDK and its default sampler: traced_app.py PORT.

Each answer says whether the SDK has recorded the request's span, and lists the variables with OTEL in them.
"""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from opentelemetry.propagate import extract
from opentelemetry.sdk.trace import TracerProvider

TRACER = TracerProvider().get_tracer(__name__)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        context = extract({name.lower(): value for name, value in self.headers.items()})
        with TRACER.start_as_current_span("GET", context) as span:
            variables = {name: value for name, value in os.environ.items() if "OTEL" in name}
            body = json.dumps({"recorded": span.is_recording(), "variables": variables}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
