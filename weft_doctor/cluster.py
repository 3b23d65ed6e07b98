"""Compares the servers' reports of their cluster, clocks, logs and disks. Sans-IO."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from typing import cast

from weft.answers.operator import Condition
from weft.host.disk import Space
from weft.kernel.addresses import host_of
from weft.kernel.limits import CLOCK_SKEW_S
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.lineage import Lineage
from weft_cli.client.wording import format_names
from weft_cli.units.server_paths import DATA_DIR

from .finding import DoctorFinding, Step, note, problem
from .remedies import SERVER, Remedies, fix_clock, list_largest_files, run_doctor_on

# As in the alert WeftServerOverloaded.
CONVERGENCE_S = 10.0
LOOP_LAG_S = 1.0

NOTED_SKEW_S = 5  # smaller clock skew is ignored: requests take time, and the Date header has whole seconds
VOTERS_MIN = 3
# Doctor suggests a manual clock correction only if this many clocks agree. Two may share a bad time source.
AGREEING_CLOCKS_MIN = 3
MIB = 1024 * 1024
# Doctor reports a disk only if free space is below both the byte limit and the share of the disk's size. A
# small, empty disk therefore passes.
FULL_BYTES = 64 * MIB  # a problem: the Raft log may soon have no room
FULL_SHARE = 0.02
LOW_BYTES = 1024 * MIB  # a note: a large snapshot may not fit
LOW_SHARE = 0.1


class Reachability(Enum):
    ANSWERS = auto()
    REFUSES = auto()  # the machine runs, and nothing listens at the port
    SILENT = auto()
    UNRESOLVED = auto()  # the look-up of its name hangs


def no_condition() -> Condition:
    """Stands in for the answer of a server that gave none. It is false, and `get` finds nothing in it."""
    return cast(Condition, {})


@dataclass(frozen=True, slots=True)
class Server:
    """The result of probing one HTTPS address. `name` is the node's name if known, else the host."""

    address: str
    name: str
    reach: Reachability = Reachability.ANSWERS
    is_here: bool = False
    is_alive: bool = False  # unreachable from here, but known to be alive
    has_unknown_root: bool = False  # the server's certificate comes from an unknown root CA
    certificate_ends: datetime | None = None
    leader: str = ""
    voters: tuple[str, ...] = ()
    trust_domain: str = ""
    ahead_s: int = 0  # the server's clock minus this machine's
    # The response of /v1/agent/condition. It is empty if doctor's token may not read it.
    condition: Condition = field(default_factory=no_condition)
    # By host: its own lineage, and that of each rival that it has met.
    lineages: Mapping[str, Lineage] = field(default_factory=dict)
    error: str = ""  # it names the leader, but fails to say more

    @property
    def host(self) -> str:
        return host_of(self.address)

    @property
    def hosts(self) -> set[str]:
        return {self.host, *map(host_of, self.voters)}

    @property
    def uses_etcd(self) -> bool:
        return self.condition.get("Engine") == "etcd"

    @property
    def data_dir(self) -> str:
        return disk["Path"] if (disk := self.condition.get("Disk")) else ""

    @property
    def cluster(self) -> str:
        return self.condition.get("ClusterID") or self.trust_domain or "without a name"

    def is_same_cluster(self, other: Server) -> bool:
        """Whether both servers belong to one cluster. A server that has yet to join matches any cluster."""
        ids = self.condition.get("ClusterID"), other.condition.get("ClusterID")
        if self.has_unknown_root != other.has_unknown_root:
            return False
        if all(ids):
            return ids[0] == ids[1]
        if self.trust_domain and other.trust_domain and self.trust_domain != other.trust_domain:
            return False
        # A recovered cluster keeps its trust domain, but drops its former voters.
        return not (self._has_removed_voter(other) or other._has_removed_voter(self))

    def _has_removed_voter(self, other: Server) -> bool:
        hosts = set(map(host_of, self.voters))
        was_voter = other.host in map(host_of, other.voters)
        return bool(self.leader) and was_voter and other.host not in hosts and other.leader != self.leader


def split_by_cluster(servers: Sequence[Server]) -> tuple[list[Server], list[Server]]:
    answering = [server for server in servers if server.reach is Reachability.ANSWERS]
    if home := min(
        answering,
        key=lambda server: (server.has_unknown_root, not server.voters, not server.is_here),
        default=None,
    ):
        # An address in an old file may now belong to an unrelated cluster, which doctor ignores.
        answering = [
            server
            for server in answering
            if not server.voters or server.hosts & home.hosts or server.is_same_cluster(home)
        ]

    def weight(server: Server) -> tuple[int, ...]:
        # Rank by cluster size first, so that a stray lone leader loses to a larger leaderless cluster.
        kin = max(len(other.voters) for other in answering if other.trust_domain == server.trust_domain)
        return kin, not server.has_unknown_root, bool(server.leader), len(server.voters), not server.is_here

    chief = max(answering, key=weight, default=None)
    ours = [server for server in answering if chief and server.is_same_cluster(chief)]
    return ours, [server for server in answering if server not in ours]


def check_clocks(here: str, servers: Sequence[Server]) -> Iterator[DoctorFinding]:
    """Reports clock skew among this machine and the servers. The majority's time counts as correct."""
    ahead = {here: 0} | {server.name: server.ahead_s for server in servers if not server.is_here}
    spread = max(ahead.values()) - min(ahead.values())
    if spread <= NOTED_SKEW_S:
        yield DoctorFinding("ok", "the clocks of this machine and of the servers agree")
        return
    tolerated = f"certificates tolerate {CLOCK_SKEW_S} s"
    level = "problem" if spread > CLOCK_SKEW_S else "note"
    groups = (
        [offset_s for offset_s in ahead.values() if abs(offset_s - reference_s) <= NOTED_SKEW_S]
        for reference_s in ahead.values()
    )
    right = max(groups, key=len)
    if 2 * len(right) <= len(ahead):
        text = f"the clocks of {format_names(list(ahead))} differ by {format_span(spread)}, and {tolerated}"
        yield DoctorFinding(
            level, text, tuple(map(fix_clock, ahead)), tuple(ahead) if level == "problem" else ()
        )
        return
    agreeing = format_names([name for name, seconds in ahead.items() if seconds in right])
    for name, seconds in ahead.items():
        if seconds not in right:
            off_s = seconds - right[0]
            text = (
                f"the clock of {name} is {format_span(off_s)} {'fast' if off_s > 0 else 'slow'} compared to "
                f"{agreeing}, and {tolerated}; if it agrees with NTP, correct theirs"
            )
            step = fix_clock(name, off_s if len(right) >= AGREEING_CLOCKS_MIN else 0)
            yield problem(text, step, explains=[name]) if abs(off_s) > CLOCK_SKEW_S else note(text, step)


def format_span(seconds: float) -> str:
    """Formats a duration, as in "90 minutes" or "2 hours". A unit is used from a count of 2 upwards."""
    units = ((86400, "days"), (3600, "hours"), (60, "minutes"))
    size, unit = next((candidate for candidate in units if abs(seconds) >= 2 * candidate[0]), (1, "s"))
    return f"{round(abs(seconds) / size)} {unit}"


def check_log_time(ours: Sequence[Server], now: datetime, remedies: Remedies) -> Iterator[DoctorFinding]:
    """Checks that the Raft log's latest timestamp is not in the future. Assumes that the clocks agree. An old
    timestamp is fine, because the cluster may be idle."""
    times = [
        datetime.fromisoformat(server.condition["LogTime"])
        for server in ours
        if server.condition and server.leader
    ]
    if not times:
        return
    if (ahead := min(times) - now) <= timedelta(seconds=2 * CLOCK_SKEW_S):
        yield DoctorFinding("ok", "the log's time is not ahead of the clocks")
        return
    span = format_span(ahead.total_seconds())
    yield problem(
        f"the log's time is {span} ahead, because a leader once had a fast clock; the "
        "leader sets it back by itself once all servers have registered",
        remedies.run_weft("members"),
    )


def check_disk(machine: str, path: str, space: Space) -> DoctorFinding:
    where = f"{space.free // MIB} MiB free for {path}"
    remedy = list_largest_files(machine, path)
    advice = "enlarge it, or move files away that are not Weft's"
    if space.free < min(FULL_BYTES, space.total * FULL_SHARE):
        return problem(f"the disk of {machine} is full, with {where}; {advice}", remedy, explains=[machine])
    if space.free < min(LOW_BYTES, space.total * LOW_SHARE):
        return note(f"the disk of {machine} has only {where}; {advice}", remedy)
    return DoctorFinding("ok", f"{machine} has {where}", explains=(machine,))


def check_disks(servers: Sequence[Server]) -> Iterator[DoctorFinding]:
    for server in servers:
        if usage := server.condition.get("Disk"):
            yield check_disk(server.name, usage["Path"], Space(usage["Free"], usage["Total"]))


def check_load(name: str, condition: Condition) -> Iterator[DoctorFinding]:
    """Yields a finding on a server's load: its number of proxies, push delay and event loop lag.

    A server at its limit of proxies is a problem. A delay is only a note, because it passes by itself after a
    deploy or a restart. `condition` is the response of /v1/agent/condition.
    """
    if not (load := condition.get("Load")):
        return
    text = f"{name} has {load['Proxies']:,} of at most {load['ProxiesMax']:,} proxies"
    pushes_s = load["ConvergenceSeconds"]
    lag_s = load["LoopLagSeconds"]
    delays = f"pushes waited up to {pushes_s:.1f} s, and its event loop {lag_s:.1f} s"
    if load["Proxies"] >= load["ProxiesMax"]:
        yield problem(f"{text}, and refuses more; add servers, or raise --max-proxies")
    elif pushes_s > CONVERGENCE_S or lag_s > LOOP_LAG_S:
        text = f"{text}, and is overloaded: {delays}; if that lasts, add servers or CPU"
        yield DoctorFinding("note", text, explains=(name,))
    else:
        yield DoctorFinding("ok", f"{text}; {delays}", explains=(name,))


def check_branches(
    servers: Sequence[Server], trust_domain: str, remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports a split brain: servers from before a restore or recovery run beside the restored cluster.

    The advice is the same whichever side doctor queries.
    """
    met = (row for server in servers if server.voters for row in server.lineages.items())
    lineages = {host: lineage for host, lineage in met if lineage.trust_domain == trust_domain}
    newest = max(lineages.values(), key=lambda lineage: lineage.restored_ms, default=Lineage())
    new = {host for host, lineage in lineages.items() if not newest.is_rival_of(lineage)}
    kept = {
        host for server in servers if server.host in new for host in server.hosts
    }  # one may just be catching up
    old = sorted(
        host for host, lineage in lineages.items() if newest.supersedes(lineage) and host not in kept
    )
    if old:
        yield problem(
            f"two clusters run: {format_names(sorted(new))} was restored or recovered at "
            f"{rfc3339_ms(newest.restored_ms)}, and the old servers {format_names(old)} run again; each side "
            "may grant its own locks and writes, so stop the old servers for good; to keep the old cluster "
            "instead, stop the new servers, and restore a fresh snapshot of the old cluster into it",
            *(Step(host, f"systemctl disable --now {SERVER}") for host in old if remedies.has_units),
        )


def check_split_cluster(
    ours: Sequence[Server], others: Sequence[Server], remedies: Remedies
) -> Iterator[DoctorFinding]:
    if len(ours) > 1 and not others:
        yield DoctorFinding(
            "ok", f"{format_names([server.name for server in ours])} belong to cluster {ours[0].cluster}"
        )
    for other in others:
        keys = ", with other keys" if other.has_unknown_root != ours[0].has_unknown_root else ""
        text = (
            f"{other.name} belongs to a second cluster ({other.cluster}{keys}), "
            f"not to {ours[0].cluster} like {format_names([member.name for member in ours])}"
        )
        if other.leader and other.trust_domain == ours[0].trust_domain:
            choice = (
                "both run, because one was restored or recovered from the other; choose the one whose writes "
                f"you keep, and disable {SERVER} on the servers of the other"
            )
            yield problem(f"{text}; {choice}", explains=[other.name])
        elif any(member.leader for member in ours):
            steps = remedies.rejoin_server(other.name)
            yield problem(
                f"{text}; stop it, move its data aside, and let it join; that data will not be merged",
                *steps,
                explains=[other.name],
            )
        else:
            steps = remedies.stop_server(other.name)
            yield problem(f"{text}; stop it until the others have a leader", *steps, explains=[other.name])


def check_management_tokens(ours: Sequence[Server], remedies: Remedies) -> Iterator[DoctorFinding]:
    """Finds servers that missed a manual token rotation. The newest token counts as correct."""
    indexed = [(index, server) for server in ours if (index := server.condition.get("ManagementTokenIndex"))]
    last, newest = max(indexed, key=lambda pair: pair[0], default=(0, None))
    behind = [server.name for index, server in indexed if index < last]
    if newest and behind:
        yield problem(
            f"the old management token still works, because of {format_names(behind)}; put the token of "
            f"{newest.name} into each token file, and restart the server",
            *(step for name in behind for step in remedies.copy_token(newest.host, name)),
        )


def check_missing_servers(
    servers: Sequence[Server], ours: Sequence[Server], remedies: Remedies, too_old: Container[str] = ()
) -> Iterator[DoctorFinding]:
    """`too_old` has the hosts of the servers that the others refuse. `check_lost_nodes` reports those."""
    voters = {host_of(voter) for member in ours if member.leader for voter in member.voters}
    away = [server for server in servers if server.reach is not Reachability.ANSWERS]
    if not voters:
        yield from _diagnose_no_leader(away, ours, remedies)
        return
    for server in away:
        if server.is_alive:
            text = f"{remedies.here} cannot reach {server.name} ({server.address}), but the leader can"
            yield DoctorFinding("note", text, explains=(server.name,))
        elif server.host not in voters:
            continue  # a former server, whose address is still in a file
        elif server.reach is Reachability.REFUSES:
            text = f"the server on {server.name} is not running"
            yield problem(text, remedies.start_server(server.name), explains=[server.name])
        else:
            text = f"the server {server.name} does not answer: it hangs, or its machine is off or cut off"
            yield problem(text, remedies.restart_server(server.name), explains=[server.name])
            yield note(
                f"if {server.name} is gone for good, add a server in its place", *remedies.add_server()
            )
    if len(voters) < VOTERS_MIN and not ours[0].uses_etcd:
        count = "1 voter" if len(voters) == 1 else f"{len(voters)} voters"
        text = f"the cluster has {count}, and needs {VOTERS_MIN} to survive the loss of one"
        yield note(text, *remedies.add_server())
    for server in ours:
        if not server.leader and server.host not in too_old:
            text = (
                f"the server {server.name} runs, but has no contact with the leader; it may be cut off in "
                "one direction or both, so open its ports to the other servers, and theirs to it"
            )
            step = (
                remedies.show_log(server.name, is_server=True)
                if server.is_here
                else run_doctor_on(server.name)
            )
            yield problem(text, step, explains=[server.name])


def check_unreported(ours: Sequence[Server], remedies: Remedies) -> Iterator[DoctorFinding]:
    """Reports the servers for which doctor's status queries, such as /v1/agent/condition, failed.

    Call it only while the cluster has a leader, because without one no server may check a token.
    """
    for server in ours:
        if server.error:
            text = (
                f"the server {server.name} fails to report its condition ({server.error}); "
                "it may lag or be cut off"
            )
            yield problem(text, remedies.show_log(server.name, is_server=True), explains=[server.name])


def _diagnose_no_leader(
    away: Sequence[Server], ours: Sequence[Server], remedies: Remedies
) -> Iterator[DoctorFinding]:
    voters = {host_of(voter) for member in ours for voter in member.voters}
    voter_count = len({voter for member in ours for voter in member.voters})  # several may share a host
    away = [server for server in away if not voters or server.host in voters]
    emptied = [server for server in ours if not server.voters and server.host in voters]
    names = format_names([server.name for server in away])
    running = format_names([server.name for server in ours])
    steps = [
        (remedies.start_server if server.reach is Reachability.REFUSES else remedies.restart_server)(
            server.name
        )
        for server in away
    ]
    if not ours:
        moved = "; if the cluster has moved, run weft doctor on one of its servers"
        cut = (
            "; this machine may be cut off"
            if all(server.reach is Reachability.SILENT for server in away)
            else ""
        )
        text = f"no server answers {remedies.here} at a known address: {names}{cut}{moved}"
        yield problem(text, *steps, explains=[server.name for server in away])
    elif ours[0].uses_etcd:
        text = "the cluster has no leader, because its servers cannot use etcd"
        yield problem(text, remedies.show_log(ours[0].name, is_server=True))
    elif voters and 2 * len(away + emptied) >= voter_count:
        lost = format_names([server.name for server in away + emptied])
        how = "do not answer, or have lost their data" if emptied else "do not answer"
        if len(away + emptied) == 1:
            how = "has lost its data" if emptied else "does not answer"
        is_alone = all(server.is_here for server in ours) and all(
            server.reach is Reachability.SILENT for server in away
        )
        if is_alone:
            how += f"; or only {running} is cut off from them, so first run doctor on another machine"
        yield problem(f"the cluster has lost its majority: of {voter_count} servers, {lost} {how}", *steps)
        if not is_alone:  # the others may still have a leader, and a recovery would split the cluster
            yield from _recovery_advice(lost, [server for server in ours if server.voters], remedies)
    elif voters:
        text = f"the cluster has no leader: {running} run, but do not elect one"
        yield problem(text, *steps, remedies.show_log(ours[0].name, is_server=True))
    else:
        text = f"{running} cannot join or form a cluster without the other servers"
        yield problem(text, *steps or [remedies.show_log(ours[0].name, is_server=True)])


def _recovery_advice(lost: str, ours: Sequence[Server], remedies: Remedies) -> Iterator[DoctorFinding]:
    warning = f"only if the disks of {lost} are gone for good, and at the cost of writes that only they had"
    if not all(server.condition for server in ours) and (len(ours) > 1 or not remedies.has_units):
        yield note(f"{warning}: recover from the longest log, which doctor finds if it has a token")
        return
    best = max(
        ours, key=lambda server: (server.condition.get("Term", 0), server.condition.get("LastIndex", 0))
    )
    after = replace(remedies, is_operator=False, server=best.name, address=best.address)
    yield note(
        f"{warning}: stop all servers, recover from {best.name}, start it, and add each further server; "
        "then repeat any recent revocations and rotations",
        *(step for server in ours for step in after.stop_server(server.name)),
        *after.recover_cluster(best.data_dir or DATA_DIR),
        *(step for server in ours if server is not best for step in after.rejoin_server(server.name)),
        *after.add_server(),
    )
