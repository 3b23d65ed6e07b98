"""What the mesh tells of single requests, through real processes: traces and access logs."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.pairs import Pair
from tests.support.protocols.grpc_matrix import connect
from tests.support.protocols.otlp import PARENT, TRACE, grpc_collector
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.real_processes.logs import json_lines
from tests.support.real_processes.matrix_app import SERVICE
from tests.support.waiting import until


@contextmanager
def proxy_defaults(mesh: DevMesh, **fields: Any) -> Iterator[None]:
    """In force for all sidecars of the mesh, until the end."""
    mesh.registry._ask("PUT", "config", {"Kind": "proxy-defaults", "Name": "global", **fields})
    try:
        yield
    finally:
        mesh.registry._ask("DELETE", "config/proxy-defaults/global")


async def test_sampled_request_gets_linked_spans_from_both_sidecars(mesh: DevMesh, pair: Pair) -> None:
    with grpc_collector() as received, proxy_defaults(mesh, Tracing={"OTLPEndpoint": received.endpoint}):
        async with connect(pair.target) as client:

            def ours() -> list[Any]:
                return [span for span in received.spans() if span.name == f"{SERVICE}/Unary"]

            async def linked() -> set[bytes]:
                """The sidecars get the entry one after the other, and each exports at its own times."""
                await client.unary(b"", metadata=(("traceparent", f"00-{TRACE}-{PARENT}-01"),), timeout=60)
                servers = {span.parent_span_id for span in ours() if span.kind == span.SPAN_KIND_SERVER}
                return servers & {span.span_id for span in ours() if span.kind == span.SPAN_KIND_CLIENT}

            await until(linked, "the called one's span hangs on the caller's")
        assert {span.trace_id.hex() for span in ours()} == {TRACE}


async def test_each_sidecar_writes_its_access_log(mesh: DevMesh, pair: Pair, tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    logs = {"Enabled": True, "Type": "file", "Path": str(path)}

    async def both() -> bool:
        await client.name()
        return {line["direction"] for line in json_lines(path)} == {"inbound", "outbound"}

    with proxy_defaults(mesh, AccessLogs=logs):
        async with connect(pair.target) as client:
            await until(both, "both sidecars log")
    for line in await in_thread(json_lines, path):
        assert (line["source"], line["destination"]) == (pair.client.service, pair.server.service)
        assert (line["path"], line["grpc_status"]) == (f"/{SERVICE}/Name", 0)
