"""Sans-IO. Turns responses of the HTTP API into the mesh findings of `weft doctor`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from ..kernel.limits import CLOCK_SKEW_S
from ..kernel.peers import qualified
from .doctor_finding import Finding, bounded, listed
from .failing_checks import ailments, is_maintenance
from .options import is_loopback

NOTED_SKEW_S = 5  # an answer tells whole seconds, and takes a while
ROOT_LEFT = timedelta(days=3)  # with the longest certificates it is replaced earlier, by itself
SERVER_LEFT = timedelta(days=14)
AGENT_CHECK = "serfHealth"  # whether servers hear a node's agent
ALIVE = 1
Row = Mapping[str, Any]


def leader(registry: str, address: str) -> Finding:
    if address:
        return Finding("ok", f"the registry at {registry} answers, and {address} leads")
    return Finding("problem", f"the registry at {registry} has no leader: start its servers that are missing")


def clocks(here: datetime, there: datetime) -> Finding:
    """By what this machine and an answer say of the same moment."""
    ahead_s = round((here - there).total_seconds())
    if abs(ahead_s) <= NOTED_SKEW_S:
        return Finding("ok", "the clocks of this machine and of the registry agree")
    where = (
        f"this machine's clock is {abs(ahead_s)} s {'ahead of' if ahead_s > 0 else 'behind'} the registry's"
    )
    level = "problem" if abs(ahead_s) > CLOCK_SKEW_S else "note"
    return Finding(level, f"{where}, and certificates tolerate {CLOCK_SKEW_S} s: set both clocks by NTP")


def member(node: str, rows: Iterable[Row]) -> Finding:
    """Whether servers hear the agent of `node`. `rows` as agent/members."""
    status = next((row["Status"] for row in rows if row["Name"] == node), None)
    if status == ALIVE:
        return Finding("ok", f"{node} is a member of the cluster, and its agent is alive")
    if status is None:
        return Finding(
            "note",
            f"{node} has not joined, so servers do not know whether it is alive: weft join-token create "
            f"--node {node}",
        )
    return Finding("problem", f"servers have lost contact with {node}: see the log of its agent")


def health(checks: Sequence[Row]) -> Iterator[Finding]:
    """`checks` are the critical ones as health/state has them."""
    if checks:
        yield from bounded(map(_unwell, checks), "/v1/health/state/critical")
    else:
        yield Finding("ok", "no check of a node or service is critical")


def _unwell(check: Row) -> Finding:
    name = f"{check['ServiceID']} on {check['Node']}" if check["ServiceID"] else check["Node"]
    (line,) = ailments([{"Service": {"ID": name}, "Checks": [check]}], {}, datetime.min)
    if is_maintenance(check):
        return Finding("note", f"{line}; end it there with: weft maint --disable")
    if check["CheckID"] == AGENT_CHECK:
        return Finding("problem", f"{line}; start its agent, or: weft operator remove-agent {check['Node']}")
    service = check["ServiceName"]
    return Finding("problem", f"{line}" + (f"; see: weft catalog instances {service}" if service else ""))


def connections(found: Row) -> Iterator[Finding]:
    """`found` as mesh/proxies."""
    rows: Sequence[Row] = found["Proxies"]
    wrong = [row for row in rows if row["State"] in ("absent", "refused")]
    if wrong:
        yield from bounded(map(_disconnected, wrong), "weft proxies")
    elif rows:
        yield Finding("ok", f"sidecars are connected to the registry ({len(rows)})")
    else:
        yield Finding("note", "there are no sidecars: weft services register --sidecar registers one")
    if found["Silent"]:
        silent = listed(found["Silent"])
        yield Finding("problem", f"these servers did not report their sidecars: {silent}; see: weft members")


def _disconnected(row: Row) -> Finding:
    if row["State"] == "refused":
        return Finding(
            "problem",
            f"the sidecar of {row['Instance']} cannot use a part of its configuration: {row['Refused']}; fix "
            "the config entry or its registration",
        )
    return Finding(
        "problem",
        f"the sidecar of {row['Instance']} is not connected to the registry: start it with weft sidecar, or "
        "deregister it",
    )


def out_of_reach(services: Iterable[Row], own: str, addresses: Iterable[str]) -> Iterator[Finding]:
    """Whether other machines reach the sidecars of this one. `services` as agent/services; `own` is this
    node's address, `addresses` are those of all."""
    sidecars = {
        row["ID"]: is_loopback(row["Address"] or own)
        for row in services
        if row.get("Kind") == "connect-proxy" and not row.get("SocketPath")
    }
    hidden = [name for name, is_hidden in sidecars.items() if is_hidden]
    if hidden and not all(map(is_loopback, addresses)):
        yield Finding(
            "problem",
            f"other machines do not reach sidecars on loopback: {listed(hidden)}; register them with this "
            "machine's address, or give it to the agent with --advertise",
        )
    elif sidecars:
        yield Finding("ok", "sidecars of this machine listen where others reach them")


def root(roots: Iterable[Row], now: datetime) -> Finding:
    """How long the CA's root lasts. `roots` as connect/ca/roots."""
    active = next((row for row in roots if row["Active"]), None)
    if active is None:
        return Finding("problem", "the CA has no root yet: its leader makes one; see the log of the servers")
    begins, ends = (datetime.fromisoformat(active[name]) for name in ("NotBefore", "NotAfter"))
    told = f"the CA's root lasts until {active['NotAfter']}"
    if ends - now > min(ROOT_LEFT, (ends - begins) / 10):
        return Finding("ok", told)
    return Finding("problem", f"{told}, and should have been replaced by now: weft ca rotate")


def server_certificate(ends: datetime, now: datetime) -> Finding:
    """Of the server that answers over https."""
    told = f"the server's certificate lasts until {ends:%Y-%m-%dT%H:%M:%SZ}"
    if ends - now > SERVER_LEFT:
        return Finding("ok", told)
    return Finding("problem", f"{told}: replace it with one of weft tls cert create")


def uncalled(services: Iterable[str], intentions: Iterable[Row], *, default_allow: bool) -> Finding:
    """Services of the mesh that nobody may call. `intentions` as connect/intentions."""
    by_destination: dict[str, dict[str, bool]] = {}
    for row in intentions:
        allows = row["Action"] == "allow" or bool(row.get("Permissions"))
        source = qualified(row["SourceName"], row.get("SourcePeer", ""))
        by_destination.setdefault(row["DestinationName"], {})[source] = allows
    of_all = by_destination.get("*", {})
    names = [
        name
        for name in sorted(set(services))
        if not _somebody_may(by_destination.get(name, {}), of_all, default_allow)
    ]
    if not names:
        return Finding("ok", "each service of the mesh may be called by somebody")
    return Finding(
        "note",
        f"nobody may call {listed(names)}; an intention allows it: weft intention create SOURCE {names[0]}",
    )


def _somebody_may(own: Mapping[str, bool], of_all: Mapping[str, bool], default_allow: bool) -> bool:
    """By source, what intentions to a service say, and those to all. The more exact one counts, first by its
    destination."""
    if any(own.values()):
        return True
    if "*" in own:
        return False
    if any(allows for source, allows in of_all.items() if source not in own):
        return True
    return "*" not in of_all and default_allow
