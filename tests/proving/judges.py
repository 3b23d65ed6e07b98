"""The judges. Each reads a record and names what is wrong. None knows Weft's code."""

from collections.abc import Iterator
from itertools import combinations, groupby, pairwise

from tests.proving import comparison
from tests.proving.record import Event, Record
from tests.proving.scene import EVERY_SCENE, PAUSE_S, Client

PATIENCE_S = 45.0  # for one call; a loaded machine is slow, but not that slow
HEALS_WITHIN_S = 90.0
# Above what a sound process takes on: a stream's window, a pool of threads, the clients of a lost server.
GROWTH_MAX = {"KiB of memory": 32 * 1024, "open files": 64, "threads": 16, "KiB of disk": 128 * 1024}
SAMPLES_MIN = 6
WORSE_S = 10.0  # elections take a random time, and a sidecar starts before its application
GAP_S = 1.0  # a longer time between two answers counts as an outage
_HARMLESS = ("call", "refusal", "holds", "waits")
_TRIED = ("call", "failure", "holds", "waits")


def clients_truth(record: Record) -> Iterator[str]:
    """No call fails or hangs outside an allowance. No byte is wrong. No kept connection is made twice."""
    for client, log in record.logs.items():
        if found := sorted(_mishaps(record, client, log)):
            at, text = found[0]
            more = f" (and {len(found) - 1} more)" if found[1:] else ""
            yield f"{client.name} at {at - record.began:.0f} s: {text}{more}"


def figures_agree(record: Record) -> Iterator[str]:
    """The service graph and the metrics of the clients' sidecar tell what the clients' logs tell."""
    yield from comparison.differences(record)
    yield from _metrics_differ(record)


def _metrics_differ(record: Record) -> Iterator[str]:
    """A failed call may or may not have reached the sidecar. Every other one is counted once."""
    for scene, figures in record.figures.items():
        seen = [(client, it) for client, log in record.logs.items() if client.scene == scene for it in log]
        made = sum(it.kind == client.counted for client, it in seen)
        failed = sum(it.kind in ("failure", "wrong") for _, it in seen)
        if not made <= figures.started <= made + failed:
            yield f"{scene}: Weft counts {figures.started} requests; clients made {made}, and {failed} failed"
        if figures.errors > failed:
            yield f"{scene}: Weft counts {figures.errors} errors; clients saw {failed}"
        if figures.active:
            yield f"{scene}: Weft counts {figures.active} open requests; all clients have ended"


def it_heals(record: Record) -> Iterator[str]:
    """Each step does what the manual says, and the mesh is whole afterwards."""
    for step in record.steps:
        if step.error:
            yield f"{step.name} failed: {step.error}"
        for ailment in step.ailments:
            yield f"{HEALS_WITHIN_S:g} s after {step.name}: {ailment}"


def no_stays_no(record: Record) -> Iterator[str]:
    """No allowance lets a barred client in. One that nobody ever refused has proved nothing."""
    for client, log in record.logs.items():
        if not client.barred:
            continue
        if entries := [it for it in log if it.kind == "call"]:
            yield f"{client.name} got in at {entries[0].at - record.began:.0f} s: {entries[0].text}"
        elif record.is_over and not any(it.kind == "refusal" for it in log):
            yield f"{client.name} was never refused"


def writes_stay(record: Record) -> Iterator[str]:
    """After each step, every acknowledged write is there, but those between a backup and its restore."""
    writes = [it for client, log in record.logs.items() if client.scene == "ledger" for it in log]
    for step in record.steps:
        undone = [(saved, restored) for saved, restored in record.restores if restored <= step.read_at]
        lost = [
            it.at - record.began
            for it in writes
            if it.kind == "call" and it.at < step.read_at and it.text not in step.keys
            if not any(saved <= it.at and float(it.text) <= restored for saved, restored in undone)
        ]
        if lost:
            yield f"after {step.name}, {len(lost)} writes are lost, from {lost[0]:.0f} s to {lost[-1]:.0f} s"
            return


def one_holder(record: Record) -> Iterator[str]:
    """No two machines ever hold one lock. A machine loses it only within an allowance for what is kept."""
    terms = []
    for client, log in record.logs.items():
        seen = [it for it in log if it.kind in ("holds", "waits", "start")] if client.witness else []
        runs = [list(run) for _, run in groupby(seen, lambda it: (it.kind, it.text))]
        for run, after in pairwise([*runs, None]):
            if run[0].kind != "holds":
                continue
            if after and not _allowed_s(record, client, run[-1].at, after[0].at, kept=True):
                yield f"{client.machine} lost the lock of {client.scene} at {run[-1].at - record.began:.0f} s"
            if run[1:]:  # the last look began after the line before it
                terms.append((client, run[0].at, run[-2].at))
    for (one, since, until), (other, other_since, other_until) in combinations(terms, 2):
        since, until = max(since, other_since), min(until, other_until)
        if one.scene == other.scene and since < until:
            both = f"{one.machine} and {other.machine} both held the lock of {one.scene}"
            yield f"{both}, from {since - record.began:.1f} s to {until - record.began:.1f} s"


def nothing_grows(record: Record) -> Iterator[str]:
    """Growth is when all of the last third lies far above all of the first. A peak is none."""
    for (user, resource), samples in record.usage.items():
        if len(samples) >= SAMPLES_MIN:
            third = len(samples) // 3
            early, late = max(samples[:third]), min(samples[-third:])
            if late - early > GROWTH_MAX[resource]:
                yield f"{user} grew from {early} to {late} {resource}"
    for host, journal in record.journals.items():
        if lines := [it for it in journal.splitlines() if "Traceback (most recent call last)" in it]:
            yield f"the journal of {host} has {len(lines)} traceback(s): {lines[0]:.300}"


def never_worse(record: Record) -> Iterator[str]:
    """No step leaves a client without answers for over WORSE_S longer than its twin that calls directly."""
    for step, client, lost_s, direct_s in outages(record):
        if lost_s > direct_s + WORSE_S:
            yield f"{step} cost {client} {lost_s:.1f} s, and only {direct_s:.1f} s without Weft"


def outages(record: Record) -> Iterator[tuple[str, str, float, float]]:
    def lost_s(name: str, since: float, until: float) -> float:
        answers = (it.at for it in logs.get(name, ()) if it.kind == "call" and since < it.at < until)
        return sum(end - start for start, end in pairwise((since, *answers, until)) if end - start > GAP_S)

    logs = {client.name: log for client, log in record.logs.items()}
    for step in record.steps:
        for it in (it for it in record.logs if it.twin and it.scene in step.allowance.scenes):
            yield step.name, it.name, *(lost_s(name, step.began, step.ended) for name in (it.name, it.twin))


JUDGES = (
    clients_truth,
    figures_agree,
    it_heals,
    no_stays_no,
    writes_stay,
    one_holder,
    nothing_grows,
    never_worse,
)


def findings(record: Record) -> list[str]:
    return [f"{judge.__name__.replace('_', ' ')}: {text}" for judge in JUDGES for text in judge(record)]


def _mishaps(record: Record, client: Client, log: list[Event]) -> Iterator[tuple[float, str]]:
    log = log or [Event(record.began, "start")]
    has_ended = log[-1].kind == "end"
    is_first_connection = True
    for before, event in pairwise(log if has_ended else [*log, Event(record.now, "now")]):
        is_harmless = event.kind in _HARMLESS or (event.kind == "connection" and not client.keeps)
        if is_harmless and event.at - before.at <= PATIENCE_S:
            continue
        was_paused = before.kind == "pause"
        since = before.at - float(before.text) if was_paused else before.at  # it learns late of a cut
        allowed_s = _allowed_s(record, client, since, event.at, kept=client.keeps or was_paused)
        silent_s = event.at - before.at - (float(event.text) if event.kind == "pause" else 0)
        if silent_s - allowed_s > PATIENCE_S + (PAUSE_S if client.pauses and event.kind == "now" else 0):
            yield before.at, f"no answer for {silent_s:.0f} s"
        if event.kind == "wrong" or (event.kind == "failure" and not allowed_s):
            yield event.at, event.text
        if event.kind == "connection" and client.keeps:
            if not is_first_connection and not allowed_s:
                yield event.at, "it connected again"
            is_first_connection = False
    if record.is_over and not has_ended:
        yield record.now, "its last call never ended"
    elif record.is_over and not client.barred and not any(it.kind in _TRIED for it in log):
        yield record.now, "it made no call"


def _allowed_s(record: Record, client: Client, since: float, until: float, *, kept: bool) -> float:
    """How much of this time lies in allowances for the client."""
    return sum(
        max(0.0, min(until, step.ended + step.allowance.for_s) - max(since, step.began))
        for step in record.steps
        if {client.scene, EVERY_SCENE} & {*step.allowance.scenes} and (step.allowance.kept or not kept)
    )
