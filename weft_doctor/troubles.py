"""Findings on partial failures: hung disks, logs and resolvers, lag, and frozen processes. Sans-IO."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import quote
from typing import TYPE_CHECKING, Any, NamedTuple

from weft_cli.client.wording import format_names
from weft_cli.units.server_paths import DATA_DIR

from .finding import DoctorFinding, Step, note, problem
from .remedies import Remedies, list_largest_files, run_doctor_on

if TYPE_CHECKING:
    from .local_proxies import LocalProxy

DISK = "disk"
LOG = "log"
RESOLVER = "resolver"
REPLICA = "replica"
PROCESS = "process"
PROXY = "proxy"
ETCD = "etcd"
JWKS = "jwks"
TASK = "task"
FAILING = "failing"
SLOW = "slow"
BEHIND = "behind"
FULL = "full"
HUNG = "hung"
_FAULTS = (HUNG, FULL, FAILING, BEHIND, SLOW)  # the worst comes first


class Report(NamedTuple):
    """A fault that one process reports, such as a hung disk.

    A newer process may report a part or fault that doctor does not know.
    """

    node: str
    process: str
    instance: str  # the id of a proxy's instance
    part: str
    fault: str
    subject: str = ""

    @property
    def who(self) -> str:
        return f"the {self.process} of {self.instance}" if self.instance else f"the {self.process}"


def read_reports(responses: Iterable[Mapping[str, Any]]) -> list[Report]:
    """Returns the distinct faults under the responses' key `Troubles`."""
    keys = "Node", "Process", "Instance", "Part", "Fault", "Subject"
    rows = (row for response in responses for row in response.get("Troubles") or ())
    reports = (Report(*(str(row.get(key, "")) for key in keys)) for row in rows)
    return sorted({report._replace(instance=report.instance.split("/", 2)[-1]) for report in reports})


def local_reports(node: str, proxies: Iterable[LocalProxy]) -> Iterator[Report]:
    for proxy in proxies:
        if proxy.status:
            for trouble in proxy.status.troubles:
                yield Report(node, "supervisor", proxy.id, *trouble)
        for trouble in proxy.troubles:
            yield Report(node, proxy_kind(proxy), proxy.id or f"process {proxy.pid}", *trouble)


def proxy_kind(proxy: LocalProxy) -> str:
    return "gateway" if proxy.status and proxy.status.is_gateway else "sidecar"


def check_parts(reports: Sequence[Report]) -> Iterator[DoctorFinding]:
    """Yields one finding for each faulty part of a machine, such as its disk or its resolver.

    Reports of several processes are merged. Disks come first, because a log may be on them.
    """
    lagging = {report.node for report in reports if report.part == REPLICA}
    by_part: dict[tuple[str, str], list[Report]] = {}
    for report in sorted(
        reports, key=lambda report: (report.part != DISK, _rank(report.fault), not report.subject)
    ):
        if report.part != REPLICA and (report.part, report.fault) != (PROCESS, HUNG):
            by_part.setdefault((report.node, report.part), []).append(report)
    for (node, _), rows in by_part.items():
        who = format_names(sorted({report.who for report in rows if report.fault == rows[0].fault}))
        yield _part_finding(rows[0], who, is_lagging=node in lagging)


def _rank(fault: str) -> float:
    return _FAULTS.index(fault) if fault in _FAULTS else _FAULTS.index(SLOW) - 0.5


def _part_finding(worst: Report, who: str, *, is_lagging: bool) -> DoctorFinding:
    """Returns the finding, with a remedy, for the worst fault of one part of a machine.

    `who` names the affected processes. Slowness alone is a note, because a busy machine has it now and then.
    """
    node = worst.node
    part = worst.part
    fault = worst.fault
    own = [f"{node}/:{part}"]
    at = f" at {worst.subject}" if worst.subject else ""
    lag = ", so its server lags" if is_lagging else ""
    if (part, fault) == (DISK, FULL):
        text = f"the disk of {node} is full{at}, and {who} cannot write; enlarge it, or move other files away"
        return problem(text, list_largest_files(node, worst.subject or DATA_DIR), explains=[node])
    if (part, fault) == (DISK, HUNG):
        text = f"the disk of {node} hangs{at} for {who}{lag}; repair or thaw it, or replace the machine"
        return problem(text, Step(node, "dmesg --level=err,warn | tail -20"), explains=[node])
    if (part, fault) == (DISK, SLOW):
        text = f"the disk of {node} is slow{at} for {who}{lag}; take other load off it, or get a faster one"
        step = Step(node, "vmstat 1 5")
        return problem(text, step, explains=[node]) if is_lagging else note(text, step)
    if part == LOG and fault in (SLOW, FULL, HUNG):
        how = "is slow" if fault == SLOW else "is stuck, so lines are dropped"
        advice = "make room for it" if fault == FULL else "restart its reader, such as journald or Docker"
        text = f"the log of {who} on {node} {how}; {advice}"
        step = Step(node, "df -h" if fault == FULL else "systemctl status --no-pager systemd-journald docker")
    elif part == RESOLVER and fault in (SLOW, HUNG):
        how = "is slow" if fault == SLOW else "hangs"
        name = worst.subject or "a name"
        text = f"the resolver of {node} {how} when {who} looks up {name}; repair or replace its name servers"
        step = Step(node, "cat /etc/resolv.conf")
    elif (part, fault) == (ETCD, FULL):
        text = (
            f"etcd has used up its quota{at}, so {who} on {node} cannot write; compact and defragment it, "
            "then run `etcdctl alarm disarm`"
        )
        step = Step(node, "etcdctl alarm list")
    elif (part, fault) == (JWKS, FAILING):
        text = (
            f"{who} on {node} cannot fetch the JWKS of the jwt-provider {worst.subject}, so JWTs with a key "
            "that is not cached get 401; the log names the cause, such as a missing https_proxy"
        )
        step = Step(node, "journalctl --no-pager -u 'weft-*' --grep 'failed to fetch JWKS' -n 5")
    elif (part, fault) == (PROXY, BEHIND):
        proxy, _, key = worst.subject.partition("/")
        service = key.partition("@")[0]
        text = (
            f"the shared proxy {proxy} on {node} is overloaded, which slows all of its services; "
            f"{worst.instance} is the busiest, so give it a process of its own"
        )
        step = Step(node, f"weft enable {quote(service)} --id {quote(worst.instance)} --proxy none")
    elif (part, fault) == (TASK, FAILING):
        text = f"a background task of {who} on {node} has failed, and is being retried: {worst.subject}"
        step = Step(node, "journalctl --no-pager -u 'weft-*' --grep 'background task' -n 5")
    else:
        text = f"{who} on {node} reports that its {part} is {fault}{at}; a newer doctor may know more"
        step = run_doctor_on(node)
    return DoctorFinding("note" if fault == SLOW else "problem", text, (step,), tuple(own))


def check_lag(reports: Iterable[Report], remedies: Remedies) -> Iterator[DoctorFinding]:
    """Reports the servers that lag behind the leader.

    Call it only while the cluster has a leader, because without one every server lags.
    """
    for node in sorted({report.node for report in reports if report.part == REPLICA}):
        yield problem(
            f"the server {node} lags, and sends its sidecars and agents elsewhere; it reports no fault of "
            "its disk, so it is overloaded, or cut off from the leader in one direction or both; open its "
            "ports to the other servers, or give it more CPU",
            remedies.show_log(node, is_server=True),
            explains=[node],
        )


def check_silent_proxies(reports: Iterable[Report]) -> Iterator[DoctorFinding]:
    for report in reports:
        if (report.part, report.fault) == (PROCESS, HUNG):
            text = f"{report.who} on {report.node} has stopped answering its server: it is frozen, or cut off"
            yield problem(text, run_doctor_on(report.node), explains=[f"{report.node}/{report.instance}"])


def frozen_finding(who: str, node: str, pid: int, unit: str, explains: Iterable[str]) -> DoctorFinding:
    """Returns the finding for a local process that holds its socket open, but answers nothing."""
    commands = [f"systemctl restart {quote(unit)}"] if unit else [f"kill -CONT {pid}"] if pid else []
    text = f"{who} on {node} is frozen: {f'process {pid}' if pid else 'it'} listens, but does not answer"
    advice = "" if unit else "; resume it, or else restart it"
    return problem(text + advice, *(Step(node, command) for command in commands), explains=explains)
