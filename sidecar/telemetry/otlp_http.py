"""Reads a collector's answers over HTTP, by the OTLP specification's section "OTLP/HTTP Response"."""

from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import requests
from google.protobuf import json_format
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from requests.adapters import Retry  # type: ignore[attr-defined]  # urllib3's, and documented there

from .otlp_answers import Answer, Heard, accepted

ANSWER_BYTES_MAX = 4 * 1024 * 1024  # after decompression; gRPC has the same limit by default
RETRYABLE_STATUSES = frozenset((408, 429, 502, 503, 504))


def http_hook(heard: Heard) -> Callable[..., None]:
    """A response hook for `requests`."""

    def on_response(response: requests.Response, **_: Any) -> None:
        with response:  # or `requests` would read the rest, without a limit
            body = response.raw.read(ANSWER_BYTES_MAX + 1, decode_content=True)
        heard(_http_answer(response, body))

    return on_response


def _http_answer(response: requests.Response, body: bytes) -> Answer:
    status = response.status_code
    if len(body) > ANSWER_BYTES_MAX:
        return Answer(f"the collector's answer is over {ANSWER_BYTES_MAX >> 20} MiB")
    if status >= HTTPStatus.MULTIPLE_CHOICES:  # its body is not logged, since it may quote our key
        return Answer(f"the collector answered with status {status}", wait_s=_retry_after_s(response))
    message = ExportTraceServiceResponse()
    match response.headers.get("Content-Type", "").partition(";")[0].strip().lower():
        case "application/x-protobuf":
            try:
                message.ParseFromString(body)
            except DecodeError:
                return Answer("the collector's answer is not OTLP")
        case "application/json":
            with suppress(json_format.ParseError, UnicodeDecodeError):  # a vendor's own way to say yes
                json_format.Parse(body, message, ignore_unknown_fields=True)
        case "text/html" if body:
            return Answer("a web page has answered, and no collector")
    return accepted(message)


def _retry_after_s(response: requests.Response) -> float:
    if response.status_code not in RETRYABLE_STATUSES:
        return 0.0
    with suppress(Exception):  # the header is missing or malformed; urllib3 has its own class for that
        return Retry().parse_retry_after(response.headers["Retry-After"])
    return 1.0 if response.status_code == HTTPStatus.REQUEST_TIMEOUT else 0.0  # the exporter retries the rest
