"""Checks peerings for `weft doctor`: the stream, exports, intentions, and the path of a call."""

import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from shlex import quote

from weft.answers import Json
from weft.answers.peering import Peering
from weft.answers.traffic import ProxyConfiguration
from weft.kernel import trust
from weft.kernel.addresses import join_host_port
from weft.kernel.deadline import lookup_hangs
from weft.kernel.outgoing.connecting import connect
from weft.protocol.peers import qualified
from weft_cli.client.wording import format_names

from .finding import DoctorFinding, limit_findings, note, problem
from .remedies import Remedies, run_doctor_on

PROBE_S = 3.0
PROBES_MAX = 32  # the most paths to peers that doctor probes, all in parallel
_REMEDIES = {
    "PENDING": "the token is unused; run weft peering accept with it in the other cluster",
    "ESTABLISHING": "the first sync is in progress",
    "TERMINATED": "the peer has deleted it; a new token revives it",
}
_ALERTS = {
    "TLSV1_UNRECOGNIZED_NAME": "a gateway has no route to it",
    "TLSV1_ALERT_INTERNAL_ERROR": "the peer's gateway cannot reach the instance",
}


def check_peering(row: Peering, remedies: Remedies) -> Iterator[DoctorFinding]:
    name = row["Name"]
    state = row["State"]
    link = row["Link"]
    status = remedies.run_weft(f"peering status {quote(name)}")
    if state == "ACTIVE":
        yield DoctorFinding("ok", f"the peering with {name} is active")
    else:
        level = "note" if state in ("PENDING", "ESTABLISHING") else "problem"
        why = _REMEDIES.get(state) or link["LastError"] or "its stream is down"
        step = remedies.run_as_operator(f"peering invite {quote(name)}") if state == "TERMINATED" else status
        yield DoctorFinding(level, f"the peering with {name} is {state.lower()}: {why}", (step,))
    if closed := link["ExportedNotAllowed"]:
        text = f"{name} sees {format_names(closed)}, but no intention lets one of its services call"
        yield note(f"{text}; name the caller as a source with @{name}")
    if hidden := link["AllowedNotExported"]:
        yield note(f"{name} may call {format_names(hidden)}, but exported-services has no such export")
    if shared := link.get("SharedRoles"):
        listing = remedies.run_as_operator("acl peer list")
        yield from (
            DoctorFinding("problem", f"roles shared with {name}: {reason}", (listing,))
            for reason in shared["Problems"]
        )
        if shared["Imported"] and not shared["Problems"]:
            lag_s = link["AgeSeconds"] or 0
            yield DoctorFinding("ok", f"tokens from {name} work here, with a lag of {lag_s:.1f} s")
    faults = link.get("Faults", ())
    warnings = (
        DoctorFinding("problem" if warning in faults else "note", f"peering with {name}: {warning}")
        for warning in link["Warnings"]
    )
    yield from limit_findings(warnings, status)


def check_peer_reachability(views: list[ProxyConfiguration]) -> Iterator[DoctorFinding]:
    """Yields findings on whether the local sidecars can reach their upstreams in peered clusters.

    It tries a TLS handshake with each mesh gateway on the path, or else with one healthy instance. `views`
    are the responses of /v1/mesh/proxy for the local sidecars.
    """
    probes: dict[tuple[str, str, int], tuple[str, str]] = {}
    for view in views:
        rows = (crossing for of_upstream in view["Crossings"].values() for crossing in of_upstream)
        # Remove duplicates, because several upstreams may have the same target.
        for row in {(row["Target"], row["Mode"]): row for row in rows}.values():
            target = qualified(row["Service"], row["Peer"])
            if row["Trouble"]:
                yield DoctorFinding("problem", f"{view['Service']} cannot call {target}: {row['Trouble']}")
            elif endpoints := _endpoints_of(view, row["Target"]):
                well = next(
                    (endpoint for group in endpoints for endpoint in group if endpoint.get("healthy")), None
                )
                if well is None:
                    step = run_doctor_on(f"a server of {row['Peer']}")
                    yield problem(f"{target} has no healthy instance", step)
                    continue
                hops = [(gateway["Address"], gateway["Port"]) for gateway in row["Gateways"]]
                for hop in hops or [(well["address"], well["port"])]:
                    probes[target, *hop] = ("through the mesh gateway" if hops else "at", well.get("sni", ""))
    with ThreadPoolExecutor(PROBES_MAX) as pool:
        yield from pool.map(_probe, list(probes)[:PROBES_MAX], probes.values())
    if len(probes) > PROBES_MAX:
        yield DoctorFinding("note", f"{len(probes) - PROBES_MAX} more paths to peers were not tried")


def _endpoints_of(view: ProxyConfiguration, target: str) -> list[list[Json]]:
    return [
        resource["endpoints"].get("endpoints", [])
        for resource in view["Resources"]
        if "endpoints" in resource and resource["name"].endswith((f"/{target}", f".{target}"))
    ]


def _probe(hop: tuple[str, str, int], path: tuple[str, str]) -> DoctorFinding:
    (target, host, port) = hop
    (how, sni) = path
    if why := handshake_failure(host, port, sni):
        address = join_host_port(host, port)
        return problem(f"{target} does not answer {how} {address}: {why}", run_doctor_on(host))
    return DoctorFinding("ok", f"{target} answers {how} {join_host_port(host, port)}")


def handshake_failure(host: str, port: int, sni: str) -> str:
    """Returns why a TLS handshake fails, or "". The probe sends no data and verifies no identity."""
    if lookup_hangs(host):
        return "the resolver of this machine hangs"
    context = trust.unverified_context()
    try:
        plain = connect(host, port, PROBE_S)
    except OSError, UnicodeError:
        return "no connection; start the process there, or open that port"
    try:
        with plain, context.wrap_socket(plain, server_hostname=sni or None):
            return ""
    except OSError as error:
        reason = error.reason if isinstance(error, ssl.SSLError) else ""
        return _ALERTS.get(reason, "the handshake got no answer; check the link to the peer's gateways")
