"""`weft drain`: takes an instance out without failing a request."""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from weft.api_client import local_secret
from weft.api_client.client import ApiClient
from weft.kernel.codes import Code
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.check_outputs import code_of_check
from weft.protocol.supervised import DRAIN_REASON
from weft_instance.supervisor.instance import is_supervised

from ..client import name_completion
from ..client.api_options import api_options
from ..client.maintenance import set_maintenance
from ..client.rows import instance_and_sidecar_ids
from ..options.aliases import flag_alias
from ..options.basic import seconds_between
from ..views.output import say, show_result, takes_format

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, Service
    from weft.answers.traffic import Proxies

POLL_S = 0.25
QUIET_S = 2.5
"""The drain ends after this long without a request. The sidecar reports each second, so this spans two
reports, and a server withdraws a report that none follows. By then, every caller that is connected to the
registry knows of the drain."""
WAIT_MAX_S = 24 * 3600.0
EPILOG = """
\b
Before an upgrade of one instance, on its machine:
  weft drain orders-1 --drain-timeout 60s --keep
  systemctl restart orders-1
  weft maint --disable --service orders-1

Without --keep, the command deregisters the instance and revokes its credential. To bring the instance back,
repeat the command that registered it. An instance from a definition file comes back when the agent reloads
its files. To remove it permanently, delete it from the file. An instance of `weft run` or `weft enable`
only stays in maintenance, until you stop or restart it. To keep it out for longer, use `weft maint`.
"""


@flag_alias("--wait", of="--drain-timeout")
@click.command(epilog=EPILOG)
@click.argument("service_id", shell_complete=name_completion.complete_instances)
@click.option(
    "--drain-timeout",
    "wait_s",
    default="30s",
    show_default=True,
    callback=seconds_between(0, WAIT_MAX_S),
    metavar="DURATION",
    help="How long to wait for open requests.",
)
@click.option("--keep", is_flag=True, help="Leave the instance registered, in maintenance.")
@click.option(
    "--only-requests", is_flag=True, help="Do not wait for TCP connections and WebSockets that are in use."
)
@api_options
@takes_format
def command(
    api: ApiClient, service_id: str, wait_s: float, keep: bool, only_requests: bool, form: str
) -> None:
    """Take the instance SERVICE_ID out of use, wait for its open requests, then deregister it.

    Callers' sidecars send no new requests to the instance and let open ones finish. DNS omits it, and so do
    health queries with ?passing. The command shows the number of open requests until that is 0 or
    --drain-timeout has passed. If you interrupt the command, the instance stays in maintenance. A TCP
    connection or WebSocket counts as a request unless it is idle.

    If requests are still open then, or the sidecar has not reported them, the instance stays in maintenance
    and the command exits 1. To cut them off, use `weft services deregister`.
    """
    say = _discard_progress if form == "json" else _print_progress
    api = local_secret.for_instance(api, service_id)
    ids = instance_and_sidecar_ids(api, service_id)
    # The sidecar comes first, because it reports the open requests.
    begin = partial(set_maintenance, api, ids[::-1], enable=True, reason=DRAIN_REASON)
    if not (doubt := begin()):  # wait even with a doubt: a supervisor stops the application next
        say(f"{service_id} takes no new requests")
    sidecar = ids[-1] if len(ids) > 1 else ""
    begun = time.monotonic()
    try:
        left = _await_drained(api, sidecar, wait_s, say, only_requests)
    except KeyboardInterrupt:
        _print_progress("")
        _print_progress(
            "the instance is still in maintenance; end that with: weft maint --disable --service "
            f"{service_id}"
        )
        raise
    if doubt and left == 0:
        doubt = begin()  # it may have ended meanwhile
    is_countable = bool(sidecar) and (left is not None or not _is_proxyless(api, service_id))
    failure = doubt
    if is_countable and left != 0:
        failure = (
            f"the drain timed out after {wait_s:g} s, and {_describe_left(left)}; drain again, or cut off "
            f"what is open with: weft services deregister {service_id}"
        )
    is_kept = keep or bool(failure)
    if not is_kept and is_supervised(api, service_id):
        say(f"the supervisor of {service_id} would register it again; stop that to remove it")
        is_kept = True
    if not is_kept:
        api.call("PUT", f"/v1/agent/service/deregister/{service_id}")
    document = {
        "ID": service_id,
        "Open": left,
        "WaitedSeconds": round(time.monotonic() - begun, 1),
        "Deregistered": not is_kept,
    }
    show_result(form, document, f"{service_id} is {'in maintenance' if is_kept else 'deregistered'}")
    if failure:
        raise EnvironmentProblem(failure)


def _describe_left(left: int | None) -> str:
    if left is None:
        return "the sidecar has not reported how many requests are open"
    return "1 request is still open" if left == 1 else f"{left} requests are still open"


def _is_proxyless(api: ApiClient, service_id: str) -> bool:
    """Whether the instance is a server of proxyless gRPC, which reports no open requests."""
    service: Service = api.get(f"/v1/agent/service/{service_id}")
    checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    node = next((check["Node"] for check in checks.values()), "")
    response: Proxies = api.get("/v1/mesh/proxies", service=service["Service"])
    own = (row for row in response["Proxies"] if row["Instance"].split("/", 2)[1:] == [node, service_id])
    return any(row["DataPlane"].startswith("grpc") for row in own)


def _print_progress(text: str) -> None:
    say(text)
    sys.stdout.flush()  # show progress at once, even in a pipe


def _discard_progress(_text: str) -> None:
    """Discards a progress line, which must not appear in JSON output."""


class _Progress(NamedTuple):
    open: int
    begun: int

    def __str__(self) -> str:
        text = "1 request is open" if self.open == 1 else f"{self.open} requests are open"
        return text + (f"; {self.begun} began during the drain" if self.begun else "")


_UNKNOWN = _Progress(-1, -1)


def _await_drained(
    api: ApiClient, sidecar: str, wait_s: float, say: Callable[[str], Any], only_requests: bool
) -> int | None:
    """Waits until no request is open, or for `wait_s`. Returns the open count, or None if unknown."""
    end = time.monotonic() + wait_s
    if not sidecar:
        say(f"the instance has no sidecar that counts requests: waiting {wait_s:g} s for its callers")
        time.sleep(wait_s)
        return None
    seen: _Progress | None = _UNKNOWN
    since = time.monotonic()
    while (now := time.monotonic()) < end:
        progress = _fetch_progress(api, sidecar, only_requests)
        if progress != seen:
            seen = progress
            since = now
            say(str(progress) if progress else "waiting for the sidecar's report")
        elif progress and not progress.open and now - since >= QUIET_S:
            return 0
        time.sleep(min(POLL_S, max(0.0, end - now)))
    return seen.open if seen and seen is not _UNKNOWN else None


def _fetch_progress(api: ApiClient, sidecar: str, only_requests: bool) -> _Progress | None:
    """Fetches the sidecar's last drain report, if any. Asks the servers, because the agent has no copy."""
    check_id = f"_service_maintenance:{sidecar}"
    ours: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    own = ours.get(check_id)
    if own is None:
        return None
    query = f'CheckID == "{check_id}" and Node == "{own["Node"]}"'
    checks: list[HealthCheck] = api.get(f"/v1/health/checks/{own['ServiceName']}", filter=query)
    for code, facts in map(code_of_check, checks):
        if code is Code.DRAINING:
            connections = 0 if only_requests else facts.get("connections", 0)
            return _Progress(facts["requests"] + connections, facts["begun"])
    return None
