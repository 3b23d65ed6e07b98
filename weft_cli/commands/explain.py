"""`weft explain`: shows how config entries would route and authorise a request."""

import re
import time
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import click

from weft.answers.traffic import Graph, Proxies, ProxyConfiguration, ServiceTraffic, Unreachable
from weft.api_client.client import ApiClient, ApiError

from ..client import name_completion
from ..client.api_options import api_options
from ..client.wording import describe_unreachable
from ..options.basic import parse_pair
from ..views.output import say, show_json, takes_format

if TYPE_CHECKING:
    from sidecar.explain.document import Observations
    from sidecar.explain.request import ProxyView

GRPC_FIELDS = (("content-type", "application/grpc"), ("te", "trailers"))


@click.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@click.option(
    "--path", default="/", show_default=True, metavar="PATH", help="The request path, with its query if any."
)
@click.option("--method", default="GET", show_default=True, metavar="METHOD", help="The HTTP method.")
@click.option(
    "--header", "headers", multiple=True, metavar="NAME=VALUE", help="A request header. May be repeated."
)
@click.option(
    "--grpc", metavar="SERVICE/METHOD", help="Explain a gRPC call instead, such as shop.Orders/Get."
)
@click.option(
    "--instance", default="", metavar="ID", help="The calling instance of SOURCE.  [default: the first]"
)
@click.option(
    "--host", default="", metavar="HOST", help="The Host header of a request to an ingress gateway."
)
@click.option("--port", type=click.IntRange(1, 65535), metavar="PORT", help="The port of an ingress gateway.")
@api_options
@takes_format
def command(
    api: ApiClient,
    source: str,
    destination: str,
    path: str,
    method: str,
    headers: tuple[str, ...],
    grpc: str | None,
    instance: str,
    host: str,
    port: int | None,
    form: str,
) -> None:
    """Show how the mesh would handle a request from SOURCE to its upstream DESTINATION.

    For the caller, the output shows the matching route, the split, the instances, timeouts and retries. It
    says why earlier routes do not match and why instances are left out. For the destination, it shows the
    deciding intention, rate limits and faults. Each step names its config entry.

    The command runs the sidecar's own decision code on the configuration from the registry. It contacts no
    sidecar and does not send the request. If an instance runs Envoy or proxyless gRPC, the output ends with
    what that does differently.

    Each instance is preferred, avoided or excluded, and the output says why. The registry excludes an
    instance. The other two come from the last reports of all sidecars of SOURCE, and need a leader. These
    reports do not change the shares and failovers shown. The output also names the instances that SOURCE has
    failed to connect to, and those whose sidecar has not reached its application in the last 30 s.

    Write NAME@PEER for a service of a peered cluster. If DESTINATION is such a service, the output also shows
    the peering, the peer's export of the service, the age of that data, and the mesh gateways. It names any
    missing setup step. If SOURCE is such a service, the output shows whether this cluster exports
    DESTINATION, which mesh gateways it has, and whether it allows the call.

    SOURCE may be an ingress gateway or a mesh gateway. Without --host and --port, the command takes the first
    host and port that lead to DESTINATION. DESTINATION may be a service behind an egress gateway.

    The token needs service:write on SOURCE and on the called service, or operator:read with service:read. An
    instance appears only if the token may read its service and its node.

      weft explain web orders --path /v2/items --header x-beta=1
    """
    from sidecar.explain.request import Explainer, Request
    from sidecar.explain.tree import render_tree

    fields = [
        parse_pair(re.sub(r"^([\w-]+): *", r"\1=", header), "--header") for header in headers
    ]  # also curl's
    if grpc:
        method = "POST"
        path = f"/{grpc.lstrip('/')}"
        fields = [*GRPC_FIELDS, *fields]
    explainer = Explainer(partial(_fetch_proxy_view, api), cache(partial(_observe, api, source)), time.time())
    request = Request(method, path, fields, host, port or 0)
    document = explainer.explain(source, destination, request, instance)
    called = {arrival["Service"] for arrival in document["Arrivals"].values()}
    if gaps := _unsupported_settings(api, {source, *called}):
        document["Gaps"] = gaps
    if failed := _unreachable_instances(api, source, {destination, *called}):
        document["Unreachable"] = failed
    if form == "json":
        show_json(document)
    else:
        say(*render_tree(document), *(f"warning: {describe_unreachable(row)}" for row in failed))


def _fetch_proxy_view(api: ApiClient, service: str, instance: str) -> ProxyView:
    """Fetches the configuration that the registry would send to the sidecar of `service`. Raises Unexplained,
    or the sidecar's own error if a sidecar would refuse the configuration."""
    from google.protobuf.json_format import ParseDict, ParseError

    from sidecar.explain.request import ProxyView, Unexplained
    from weft.pb.mesh.v1 import mesh_pb2

    query = {"instance": instance} if instance else {}
    try:
        response: ProxyConfiguration = api.get(f"/v1/mesh/proxy/{service}", **query)
    except ApiError as refusal:
        raise Unexplained(refusal.text or str(refusal)) from None

    def parse(resource: dict[str, Any]) -> mesh_pb2.Resource:
        try:
            return ParseDict(resource, mesh_pb2.Resource())
        except ParseError:
            where = f"{resource['name']} of {service}"
            say(f"warning: this ignores the newer settings in {where}; upgrade this command line", err=True)
            return ParseDict(resource, mesh_pb2.Resource(), ignore_unknown_fields=True)

    return ProxyView(response, map(parse, response["Resources"]))


def _unsupported_settings(api: ApiClient, services: set[str]) -> dict[str, list[str]]:
    """Maps each setting that an xDS client cannot carry out to the affected instances."""
    instances: dict[str, list[str]] = {}
    for service in sorted(services):
        listed: Proxies = api.get("/v1/mesh/proxies", service=service)
        for row in listed["Proxies"]:
            for gap in row.get("Gaps", ()):
                instances.setdefault(gap, []).append(row["Instance"])
    return instances


def _observe(api: ApiClient, source: str, service: str) -> Observations:
    from sidecar.explain.document import Observed

    try:
        traffic: ServiceTraffic = api.get(f"/v1/mesh/service/{service}", source=source)
    except ApiError:  # only a leader has the figures, and the token may not read the service
        return {}
    return {
        (row["Node"], row["ID"]): Observed(
            row.get("CallerStates"), row["Requests"] - row["Errors"], row["Reasons"].get("app_unreachable", 0)
        )
        for row in traffic["Instances"]
    }


def _unreachable_instances(api: ApiClient, source: str, called: set[str]) -> list[Unreachable]:
    try:
        graph: Graph = api.get("/v1/mesh/graph", service=source, edges="false")
    except ApiError:  # only a leader has the figures
        return []
    rows = graph.get("Unreachable", ())
    return [row for row in rows if source in row["Sources"] and row["Destination"] in called]
