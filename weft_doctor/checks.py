"""Turns responses of the HTTP API into the mesh findings of `weft doctor`. Sans-IO."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from shlex import quote
from typing import TYPE_CHECKING

from weft.answers import Json
from weft.answers.config import Finding as IgnoredSetting
from weft.answers.intentions import Intention
from weft.answers.operator import LastBackup, Root
from weft.answers.traffic import Proxies, ProxyStatus, Unreachable, Unserved
from weft.kernel.addresses import is_loopback
from weft.kernel.codes import Code
from weft.kernel.limits import CLOCK_SKEW_S
from weft.kernel.timestamps import rfc3339
from weft.protocol.check_outputs import code_of_check, is_expired
from weft.protocol.releases import is_too_old, too_old
from weft_cli.client.rows import intention_source
from weft_cli.client.wording import describe_audit_mode, describe_unreachable, format_names
from weft_cli.views.failing_checks import format_check, is_maintenance
from weft_instance.supervisor import exposure

from .cluster import format_span
from .finding import DoctorFinding, Step, limit_findings, note, problem
from .remedies import BACKUP_KEYS, BACKUPS, Remedies, run_doctor_on

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, Service

BACKUP_AGE = timedelta(days=8)  # an older backup is a problem; weekly backups stay below this age
# A root with less lifetime left is a problem. The CA rotates earlier than this, whatever the leaf TTL.
ROOT_LEFT = timedelta(days=3)
CHAIN_LEFT = timedelta(days=30)  # a company's PKI team needs time to sign; as in the alert WeftChainExpiring
SERVER_LEFT = timedelta(days=14)
AGENT_CHECK = "serfHealth"  # fails when the servers lose contact with a node's agent
SUPERVISED = "Application"  # the name of a supervisor's check
ALIVE = 1
SIDECAR = "-sidecar-proxy"
STILL_SERVING = "keep getting mesh calls for as long as they answer, but DNS omits them"
RENEW_CHAIN = "have a new request signed, and install the answer with weft ca install-chain"


def check_membership(node: str, rows: Iterable[Json], remedies: Remedies) -> Iterator[DoctorFinding]:
    """Checks that this machine's agent holds a lease. `rows` come from /v1/agent/members."""
    member = next((row for row in rows if row["Name"] == node), {})
    status = member.get("Status")
    if status == ALIVE:
        yield DoctorFinding("ok", f"{node} is a member of the cluster, and its agent is alive")
    elif status is None:
        text = f"{node} has not joined, so servers do not know whether it is alive"
        yield note(text, *(remedies.join_agent(node) if remedies.server else ()))
    elif refusal := refusal_of(member):
        yield problem(f"{refusal}; its instances {STILL_SERVING}", explains=[node])
    else:
        text = f"servers have lost contact with {node}, whose agent runs, but is cut off"
        yield problem(f"{text}; its instances {STILL_SERVING}", remedies.show_log(node), explains=[node])


def refusal_of(member: Json) -> str:
    """Returns the line with which the servers refuse a member of /v1/agent/members as too old, or ""."""
    tags = member.get("Tags", {})
    kind = "agent" if tags.get("role") == "node" else "server"
    is_refused = "build" in tags and is_too_old(tags["build"])
    return too_old(f"{kind} {member['Name']}", tags["build"]) if is_refused else ""


def check_lost_nodes(
    checks: Sequence[HealthCheck],
    members: Sequence[Json],
    remedies: Remedies,
    proxies: Iterable[ProxyStatus] = (),
) -> Iterator[DoctorFinding]:
    """Reports nodes that lost contact with the leader. `checks` are the critical checks."""
    heard = {_node_of(proxy) for proxy in proxies if proxy["State"] not in ("absent", "stale")}
    nodes = [check["Node"] for check in checks if check["CheckID"] == AGENT_CHECK]
    agents = [member["Name"] for member in members if member.get("Tags", {}).get("role") == "node"]
    servers = {member["Name"] for member in members}.difference(agents)
    refusals = {member["Name"]: refusal for member in members if (refusal := refusal_of(member))}
    if agents and set(agents) <= set(nodes) - refusals.keys() and remedies.address and remedies.has_units:
        # All agents are silent, as after a restore of the servers at new addresses. Suggest `weft join`,
        # which is harmless if the agent already knows the address.
        steps = (Step(agent, f"weft join {remedies.join_address}") for agent in agents)
        names = format_names(agents)
        text = (
            f"no agent reaches the servers: {names} may know only old server addresses; but if "
            "the cluster was restored elsewhere, stop these servers instead; their instances "
            f"{STILL_SERVING}"
        )
        if len(agents) > 1:
            yield problem(text, *steps, explains=agents)
        else:
            yield note(text, *steps)
    for node in nodes:
        who = (
            f"the leader has lost contact with the server {node}"
            if node in servers
            else f"servers have lost contact with {node}"
        )
        who += f"; its instances {STILL_SERVING}"
        if node in refusals:
            yield problem(f"{refusals[node]}; its instances {STILL_SERVING}", explains=[node])
        elif node == remedies.here:
            yield problem(who, remedies.show_log(node), explains=[node])
        else:
            process = "server" if node in servers else "agent"
            text = (
                f"{who}; its sidecars are connected, so only its {process} is stopped, frozen or cut off"
                if node in heard
                else f"{who}; the machine is off, or its {process} is stopped, frozen or cut off"
            )
            yield problem(text, run_doctor_on(node), explains=[node])


def check_health(
    checks: Sequence[HealthCheck], explained: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports failing health checks that no earlier finding explains. `checks` are the critical ones."""
    if not checks:
        yield DoctorFinding("ok", "no check of a node or service is critical")
    own = _without_mirrors(checks)
    left = (
        check
        for check in own
        if not _is_explained(check["Node"], (check["ServiceName"], check["ServiceID"]), explained)
    )
    findings = (_critical_check_finding(check, remedies) for check in left)
    yield from limit_findings(findings, remedies.run_weft("catalog services"))


def _without_mirrors(checks: Sequence[HealthCheck]) -> list[HealthCheck]:
    """Returns the failing `checks` without those of sidecars whose own instance is also in the list.

    A sidecar's check only mirrors the failure or maintenance of its instance.
    """
    failing = {(check["Node"], check["ServiceID"] + SIDECAR) for check in checks}
    return [check for check in checks if (check["Node"], check["ServiceID"]) not in failing]


def _is_explained(node: str, names: Iterable[str], explained: Collection[str]) -> bool:
    return node in explained or any(f"{node}/{name.removesuffix(SIDECAR)}" in explained for name in names)


def _is_proxy_explained(row: ProxyStatus, explained: Collection[str]) -> bool:
    return _is_explained(_node_of(row), (row["Service"], row["Instance"].split("/", 2)[2]), explained)


def _critical_check_finding(check: HealthCheck, remedies: Remedies) -> DoctorFinding:
    node = check["Node"]
    instance = check["ServiceID"]
    name = f"{instance} on {node}" if instance else node
    line = format_check(name, check, None, datetime.min)
    if is_maintenance(check):
        words = "maint --disable" + (f" --service {quote(instance)}" if instance else "")
        return note(line, remedies.run_weft(words) if node == remedies.here else Step(node, f"weft {words}"))
    if not instance:
        return problem(f"{line}; fix the cause of the failure")
    if check["Name"] == SUPERVISED and is_expired(check):
        text = f"{line}; its supervisor does not report to the agent: it has ended, is frozen, or is cut off"
        return problem(text, run_doctor_on(node))
    step = remedies.run_weft(f"catalog instances {quote(check['ServiceName'])}")
    return problem(f"{line}; start or fix the application", step)


def check_proxies(
    response: Proxies, explained: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports proxies that lack or refuse their configuration, according to /v1/mesh/proxies."""
    rows = response["Proxies"]
    wrong = [row for row in rows if row["State"] not in ("synced", "waiting")]
    if wrong:
        own = (proxy for proxy in wrong if proxy["State"] != "stale" or proxy["Server"] not in explained)
        left = (proxy for proxy in own if not _is_proxy_explained(proxy, explained))
        yield from limit_findings(
            (_proxy_finding(proxy, remedies) for proxy in left), remedies.run_weft("proxies")
        )
    elif response["Silent"]:
        pass  # the list lacks the sidecars of that server, and all that are absent
    elif rows:
        yield DoctorFinding("ok", f"sidecars are connected to the registry ({len(rows)})")
    else:
        yield note("there are no sidecars; weft enable and weft run start one for a service")
    for name in response["Silent"]:
        yield problem(f"the server {name} did not report its sidecars", run_doctor_on(name), explains=[name])


def _node_of(row: ProxyStatus) -> str:
    return row["Instance"].split("/")[1]


def _proxy_finding(row: ProxyStatus, remedies: Remedies) -> DoctorFinding:
    node = _node_of(row)
    service = row["Service"]
    if row["State"] == "refused" and is_too_old(row["Version"]):
        return problem(f"{row['Refused']}; until then it gets no changes")
    if row["State"] == "refused":
        return problem(
            f"the sidecar of {row['Instance']} cannot use a part of its configuration: {row['Refused']}; fix "
            "the config entry or its registration",
            remedies.run_weft(f"proxies {quote(service)}"),
        )
    who = f"the {row['Kind']}" if "Kind" in row else "the sidecar of"
    text = f"{who} {row['Instance']} is not connected to the registry"
    subject = f"{node}/{service}"
    if row["State"] != "absent":
        why = f": it has stopped answering, or its server {row['Server']} lags" * (row["State"] == "stale")
        text = f"{who} {row['Instance']} is {row['State']}, and may lack changes{why}"
        return problem(text, run_doctor_on(node), explains=[f"{node}/{row['Instance'].split('/', 2)[2]}"])
    if row.get("TokenEnded"):
        return problem(f"{text}, and its token is no longer valid; give it a new one", explains=[subject])
    if "Kind" in row:
        return problem(
            f"{text}, but passes its checks, so it may serve old routes and keys; let it reach the servers' "
            "gRPC port, or stop it"
        )
    if node != remedies.here:
        return problem(text, run_doctor_on(node), explains=[subject])
    instance_id = row["Instance"].split("/", 2)[2]
    if unit := remedies.unit_of(service, instance_id):
        return problem(text, remedies.run_here(f"systemctl restart {quote(unit)}"), explains=[subject])
    step = remedies.run_weft(f"services deregister {quote(instance_id)}")
    remedy = "start it as before, with a new credential if it runs but cannot find the servers"
    return problem(f"{text}; {remedy}, or else remove the instance", step, explains=[subject])


def check_loopback_sidecars(
    services: Iterable[Service], own: str, addresses: Iterable[str]
) -> Iterator[DoctorFinding]:
    """Checks that other machines can reach the local sidecars. `services` come from /v1/agent/services.
    `own` is this node's address, and `addresses` are those of all nodes.
    """
    sidecars = {
        row["ID"]: is_loopback(row["Address"] or own)
        for row in services
        if row.get("Kind") == "connect-proxy" and not row.get("SocketPath")
    }
    hidden = [name for name, is_hidden in sidecars.items() if is_hidden]
    if hidden and not all(map(is_loopback, addresses)):
        names = format_names(hidden)
        yield problem(
            f"other machines cannot reach sidecars on loopback: {names}; register them with this "
            "machine's address, or give it to the agent with --advertise"
        )
    elif sidecars:
        yield DoctorFinding("ok", "sidecars of this machine listen where others reach them")


def check_refused_registrations(
    node: str, unknown: Sequence[Service], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports the instances that this machine's agent has, and the catalog lacks."""
    sidecars = {row["ID"] + SIDECAR for row in unknown}
    for row in unknown:
        if row["ID"] not in sidecars:
            yield problem(
                f"the servers have not accepted {row['ID']} of {node}, so nobody finds it; the agent's log "
                "says why; register it again with a token that may, or deregister it",
                remedies.show_log(remedies.here),
                explains=[f"{node}/{row['Service']}"],
            )


def check_unreachable(rows: Iterable[Unreachable], explained: Collection[str]) -> Iterator[DoctorFinding]:
    """Reports instances that callers cannot connect to. `rows` are `Unreachable` of /v1/mesh/graph."""
    for row in rows:
        if row["Node"] not in explained:
            yield problem(describe_unreachable(row))


def troubled_services(
    checks: Sequence[HealthCheck], proxies: Iterable[ProxyStatus], explained: Collection[str]
) -> set[str]:
    """Returns the services for which another finding already explains why an instance gets no calls."""
    return {
        *(
            check["ServiceName"].removesuffix(SIDECAR)
            for check in _without_mirrors(checks)
            if not is_maintenance(check)
        ),
        *(proxy["Service"] for proxy in proxies if _is_proxy_explained(proxy, explained)),
        *(subject.partition("/")[2] for subject in explained),
    }


def check_unserved(
    rows: Sequence[Unserved], troubled: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports services whose calls fail for lack of an instance. `rows` are `Unserved` of /v1/mesh/graph."""
    if not rows:
        yield DoctorFinding("ok", "no recent call has failed at a service that lacks a usable instance")
    for row in rows:
        if (name := row["Destination"]) not in troubled:
            yield problem(
                f"calls from {format_names(row['Sources'])} to {name} fail ({row['Errors']:,} recently), "
                "because it has no usable instance; start it again if it has crashed, or end its maintenance",
                remedies.run_weft(f"catalog instances {quote(name)}"),
            )


def check_ca_root(
    roots: Iterable[Root], state: Mapping[str, str], now: datetime, remedies: Remedies
) -> DoctorFinding:
    """Checks the expiry of the CA's root, or of its external chain. `roots` come from /v1/connect/ca/roots.
    `state` comes from /v1/connect/ca/configuration, and is empty if the token may not read it."""
    active = next((row for row in roots if row["Active"]), None)
    if active is None:
        text = "the leader has not created the CA's root yet"
        return problem(text, remedies.show_log(remedies.server or remedies.here, is_server=True))
    if chain := active.get("ExternalChain"):
        return _check_external_chain(chain["NotAfter"], state, now, remedies)
    if state.get("ExternalChain") == "lapsed":
        return problem(
            "the CA's external chain was not renewed in time, so a self-signed root signs, and new leaves do "
            f"not verify against your company's root; {RENEW_CHAIN}, or keep this state with "
            "weft ca rotate --self-signed",
            remedies.run_as_operator("ca csr"),
        )
    begins, ends = map(datetime.fromisoformat, (active["NotBefore"], active["NotAfter"]))
    expiry = f"the CA's root is valid until {active['NotAfter']}"
    if ends - now > min(ROOT_LEFT, (ends - begins) / 10):
        return DoctorFinding("ok", expiry)
    return problem(f"{expiry}, and should have been replaced by now", remedies.run_as_operator("ca rotate"))


def _check_external_chain(
    ends: str, state: Mapping[str, str], now: datetime, remedies: Remedies
) -> DoctorFinding:
    text = f"the CA's external chain is valid until {ends}"
    if datetime.fromisoformat(ends) - now > CHAIN_LEFT:
        return DoctorFinding("ok", text)
    if fallback := state.get("SelfSignedFallbackAt"):
        text += f", and a self-signed root replaces it at {fallback}"
    return problem(f"{text}; {RENEW_CHAIN}", remedies.run_as_operator("ca csr"))


def check_server_certificate(
    ends: datetime, now: datetime, name: str, host: str, datacenter: str
) -> DoctorFinding:
    """Returns a problem if a server's certificate expires within 14 days, and otherwise an "ok" finding.

    Automatic renewal comes much earlier.
    """
    text = f"the certificate of the server {name} is valid until {rfc3339(ends)}"
    if ends - now > SERVER_LEFT:
        return DoctorFinding("ok", text)
    flags = f"--node {quote(name)} --address {quote(host)} --datacenter {quote(datacenter)}"
    step = Step("the machine that has weft-server-ca-key.pem", f"weft tls cert create {flags}")
    return problem(f"{text}; create a new one, and replace the server's two files with it", step)


def check_backup(
    last: LastBackup, now: datetime, remedies: Remedies, secrets_index: int = 0
) -> DoctorFinding:
    """Checks that the last backup is recent and holds the current secrets. `last` comes from
    /v1/operator/backup. `secrets_index` is the Raft index of the secrets' last change."""
    step = remedies.run_as_operator(f"backup {BACKUPS} --keys-file {BACKUP_KEYS}")
    if not last["Time"]:
        return note("the cluster has no backup yet", step)
    age = now - datetime.fromisoformat(last["Time"])
    if age.total_seconds() < -CLOCK_SKEW_S:
        text = "the age of the last backup is unknown, because its timestamp is in the future"
        return DoctorFinding("note", text, (step,), is_unchecked=True)
    text = f"the last good backup is {format_span(max(age.total_seconds(), 0))} old"
    if age > BACKUP_AGE:
        return problem(text, step)
    if last["Index"] < secrets_index:
        return note(f"{text}, and the cluster's secrets have changed since", step)
    return DoctorFinding("ok", text)


def check_audit_mode(defaults: Iterable[Json]) -> Iterator[DoctorFinding]:
    if text := describe_audit_mode(defaults):
        yield note(text)


def check_unread_ports(rows: Iterable[ProxyStatus]) -> Iterator[DoctorFinding]:
    """Yields a note on ports that get unparsed TCP streams, where x-forwarded-client-cert can be forged.

    `rows` are the `Proxies` of /v1/mesh/proxies. It is only a note, as only an HTTP server reads headers.
    """
    if names := sorted({name for row in rows for name in row.get("UnreadPorts", ())}):
        yield note(
            f"TCP streams pass unread to {format_names(names)}, so a caller can forge "
            "x-forwarded-client-cert there; if such a port serves HTTP, declare its Protocol as "
            "http, http2 or grpc"
        )


def check_exposed(checks: Iterable[HealthCheck], *, is_dev: bool = False) -> Iterator[DoctorFinding]:
    """Reports each application that listens beyond loopback, where callers can bypass its sidecar."""
    for check in checks:
        code, facts = code_of_check(check)
        if check["Name"] == SUPERVISED and code is Code.EXPOSED:
            yield exposure_finding(check["ServiceID"], check["Node"], facts["addresses"], is_dev=is_dev)


def exposure_finding(instance_id: str, node: str, addresses: Sequence[str], *, is_dev: bool) -> DoctorFinding:
    text = f"{instance_id} on {node} {exposure.describe(addresses)}"
    return note(text) if is_dev else problem(text)


def check_ignored_settings(rows: Iterable[IgnoredSetting]) -> Iterator[DoctorFinding]:
    """Yields a note for each config entry setting that has no effect. `rows` come from /v1/mesh/ignored."""
    return (note(f"{row['Kind']}/{row['Name']}: {row['Text']}") for row in rows)


def check_allowed_callers(
    services: Iterable[str],
    intentions: Iterable[Intention],
    defaults: Iterable[Json] = (),
    *,
    default_allow: bool,
) -> DoctorFinding:
    """Reports services that have no allowed caller. `defaults` are the default-intention entries."""
    is_open = {entry["Name"]: entry["Action"] != "deny" for entry in defaults}
    by_destination: dict[str, dict[str, bool]] = {}
    for row in intentions:
        allows = row["Action"] == "allow" or bool(row.get("Permissions"))
        by_destination.setdefault(row["DestinationName"], {})[intention_source(row)] = allows
    of_all = by_destination.get("*", {})
    names = [
        name
        for name in sorted(set(services))
        if not _has_allowed_caller(by_destination.get(name, {}), of_all, is_open.get(name, default_allow))
    ]
    if not names:
        return DoctorFinding("ok", "each service has at least one allowed caller")
    return note(
        f"nobody may call {format_names(names)}; add an intention unless the service is only a client"
    )


def _has_allowed_caller(own: Mapping[str, bool], of_all: Mapping[str, bool], default_allow: bool) -> bool:
    """Whether any source may call a service. `own` holds the intentions to that service by source, and
    `of_all` those to "*". An exact destination takes precedence, then an exact source."""
    if any(own.values()):
        return True
    if "*" in own:
        return False
    if any(allows for source, allows in of_all.items() if source not in own):
        return True
    return "*" not in of_all and default_allow
