"""The client in grpcio."""

import json
import sys
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import grpc

_output = threading.Lock()


def report(**event: object) -> None:
    with _output:
        print(json.dumps(event), flush=True)


def open_channel(it: dict[str, Any]) -> grpc.Channel:
    options = {
        "grpc.service_config": json.dumps(it["config"]),
        "grpc.default_authority": "localhost",
        "grpc.use_local_subchannel_pool": 1,
        "grpc.enable_http_proxy": 0,
    }
    if it["keepAlive"]:
        options["grpc.keepalive_time_ms"] = 10_000
        options["grpc.http2.ping_timeout_ms"] = 20_000
        options["grpc.http2.max_pings_without_data"] = 0
    compression = grpc.Compression.Gzip if it["gzip"] else None
    return grpc.insecure_channel(f"ipv4:{','.join(it['addresses'])}", list(options.items()), compression)


def hold(request: bytes, released: threading.Event) -> Iterator[bytes]:
    yield request
    released.wait()


def start(channel: grpc.Channel, it: dict[str, Any], released: threading.Event | None) -> grpc.Call:
    request = b64decode(it["request"])
    options = {
        "timeout": it["timeoutMs"] / 1000,
        "metadata": [("padding", "x" * it["metadataBytes"])],
        "wait_for_ready": it["waitForReady"],
    }
    if released:
        return channel.stream_stream(it["method"])(hold(request, released), **options)
    return channel.unary_stream(it["method"])(request, **options)


def follow(name: str, call: grpc.Call) -> None:
    with suppress(grpc.RpcError):
        for reply in call:
            report(call=name, reply=b64encode(reply).decode())
    report(call=name, code=call.code().value[0], details=call.details() or "")


def obey_each_line() -> None:
    channels, held = {}, {}
    for it in map(json.loads, sys.stdin):
        match it["do"]:
            case "open":
                channels[it["channel"]] = open_channel(it)
            case "close":
                channels.pop(it["channel"]).close()
            case "release":
                held.pop(it["call"]).set()
            case "call":
                if it["held"]:
                    held[it["call"]] = threading.Event()
                call = start(channels[it["channel"]], it, held.get(it["call"]))
                threading.Thread(target=follow, args=(it["call"], call), daemon=True).start()
