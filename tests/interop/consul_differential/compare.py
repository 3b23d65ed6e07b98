"""Sends one request to both products, and notes what differs.

A field that only Weft has is no difference: Weft announces a later Consul than the one that is asked.
"""

import json
import operator
import re
import shlex
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import dns.message
import dns.query
import dns.rcode

from tests.support.waiting import eventually

from .sides import NODE, ROOT, TIMEOUT_S, Answer, Side, run_consul

UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
VOLATILE = re.compile(
    r"Index$|Hash$|^(Created|Updated)At|Time$|^Valid|PEM$|^RootCert|Serial|KeyID|^Not(Before|After)|ActiveRootID"
)
"""Fields that two runs of one product do not share either."""

PRESENT = (
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-consul-contenthash",
    "x-cache",
)
EQUAL = ("content-type", "location", "x-consul-effective-consistency")
UNORDERED = {"Checks": "CheckID"}  # Consul keeps them in a map
SHORT_WAIT_S = 0.05
SETTLE_S = 30


def short(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)[:120]


def differences(theirs: object, ours: object, path: str = "") -> Iterator[str]:
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key, value in theirs.items():
            if key not in ours:
                yield f"{path}.{key}: absent, for {short(value)}"
            elif not VOLATILE.search(key):
                yield from differences(*(_ordered(it[key], key) for it in (theirs, ours)), f"{path}.{key}")
        if theirs and not any(key[:1].isupper() for key in theirs) and (more := sorted(ours.keys() - theirs)):
            yield f"{path}: only Weft has {more}"  # these keys are data, not fields
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for pair in zip(theirs, ours, strict=True):
            yield from differences(*pair, f"{path}[]")
    elif isinstance(theirs, list) and isinstance(ours, list):
        yield f"{path}: {len(theirs)} items | {len(ours)} items"
    elif UUID.sub("ID", json.dumps(theirs)) != UUID.sub("ID", json.dumps(ours)):
        yield f"{path}: {short(theirs)} | {short(ours)}"


def _ordered(value: object, key: str) -> object:
    if key in UNORDERED and isinstance(value, list) and all(isinstance(it, dict) for it in value):
        return sorted(value, key=lambda row: row[UNORDERED[key]])
    return value


def by(field: str):
    """For `shape`: a list whose order depends on random ids."""
    return lambda rows: sorted(rows, key=lambda row: str(row.get(field))) if isinstance(rows, list) else rows


def nothing(_body: object) -> None:
    """For `shape`: only status and headers count."""


def _of_answers(theirs: Answer, ours: Answer, shape) -> Iterator[str]:
    if theirs.status != ours.status:
        yield f"status {theirs.status} | {ours.status} ({short(theirs.body)} | {short(ours.body)})"
    elif theirs.status < 400 or theirs.status in (409, 429, 503):  # the words of a refusal are free
        yield from (f"header {it}: absent" for it in PRESENT if it in theirs.headers.keys() - ours.headers)
        for name in EQUAL[1:] if theirs.status == 301 or not theirs.body else EQUAL:
            if name in theirs.headers and theirs.headers[name] != ours.headers.get(name):
                yield f"header {name}: {theirs.headers[name]} | {ours.headers.get(name)}"
        if theirs.status != 301:
            yield from differences(shape(theirs.body), shape(ours.body))


class Differential:
    """`found` has a line for each difference: `<request> -> <where>: <Consul's> | <Weft's>`."""

    def __init__(self, sides: tuple[Side, Side], consul: str) -> None:
        self.sides = sides
        self.found: list[str] = []
        self.consul = consul

    def _note(self, case: str, lines) -> None:
        self.found += [f"{case} -> {line}" for line in dict.fromkeys(lines)]

    def ask(self, method, path, body=None, *, keep=None, shape=lambda body: body, **more) -> None:
        """`keep` maps names to fields of the answer, for `@name@` in later requests."""
        answers = [side.ask(method, path, body, **more) for side in self.sides]
        for side, answer in zip(self.sides, answers, strict=True):
            row = answer.body[0] if isinstance(answer.body, list) and answer.body else answer.body
            for name, field in (keep or {}).items():
                side.kept[name] = row.get(field, "none") if isinstance(row, dict) else "none"
        case = [method, path[:80], "" if body is None or isinstance(body, bytes) else short(body)]
        case += [short(more["headers"])] if "headers" in more else []
        case += [f"as {more['token'] or 'nobody'}"] if more.get("token", ROOT) != ROOT else []
        self._note(" ".join(filter(None, case)), _of_answers(*answers, shape))

    def get(self, *paths, **more) -> None:
        for path in paths:
            self.ask("GET", path, **more)

    def put(self, path, body=None, **more) -> None:
        self.ask("PUT", path, body, **more)

    def post(self, path, body=None, **more) -> None:
        self.ask("POST", path, body, **more)

    def delete(self, path, **more) -> None:
        self.ask("DELETE", path, **more)

    def quietly(self, method, path, body=None) -> None:
        """Sets up or tidies up, and compares nothing."""
        for side in self.sides:
            side.ask(method, path, body)

    def settle(self) -> None:
        """Returns once the catalog has what the node has registered."""
        for side in self.sides:
            with suppress(AssertionError):
                eventually(lambda side=side: operator.eq(*_local_and_catalog(side)), "", SETTLE_S)
                continue
            local, catalog = _local_and_catalog(side)
            assert local == catalog, f"port {side.port}: the node has {local}, the catalog {catalog}"

    def blocks(self, *paths: str) -> None:
        """Whether a query with the current index waits."""
        for path in paths:
            seen = [any(_has_waited(side, path) for _ in range(3)) for side in self.sides]
            self._note(f"BLOCK {path}", differences(*seen))

    def wakes(self, path: str, method: str, target: str, body: object = None) -> None:
        """A write ends a query that waits, in both products. One that does not runs into TIMEOUT_S."""
        for side in self.sides:
            index = side.ask("GET", path).headers["x-consul-index"]
            with ThreadPoolExecutor(1) as pool:
                waiting = pool.submit(side.ask, "GET", _blocking(path, index, "5m"))
                _has_waited(side, path)  # time for the first query to arrive
                side.ask(method, target, body)
                assert waiting.result().headers["x-consul-index"] != index, (path, target)

    def moves(self, path: str, method: str, target: str, body: object = None) -> None:
        """Whether a write raises the index of a read."""
        before = [side.ask("GET", path).headers["x-consul-index"] for side in self.sides]
        self.quietly(method, target, body)
        self.settle()
        after = [side.ask("GET", path).headers["x-consul-index"] for side in self.sides]
        moved = [int(new) > int(old) for old, new in zip(before, after, strict=True)]
        self._note(f"INDEX of {path} after {method} {target}", differences(*moved))

    def dig(self, *questions: str) -> None:
        """Each is a name, and a type unless that is A."""
        for question in questions:
            name, _, kind = question.partition(" ")
            theirs, ours = (_resolved(side, name, kind or "A") for side in self.sides)
            lines = [f"only Consul: {it}" for it in sorted(theirs - ours)]
            self._note(f"DNS {question}", lines + [f"only Weft: {it}" for it in sorted(ours - theirs)])

    def run(self, *commands: str, keep=None, output: bool = True, code: int = 0) -> None:
        """Commands of the real `consul`. `keep` maps names to patterns in the output.

        `code` is the exit code at the real Consul.
        """
        for command in commands:
            with ThreadPoolExecutor(2) as pool:
                words = shlex.split(command)
                done = list(pool.map(run_consul, self.sides, [self.consul] * 2, [words] * 2))
            for side, it in zip(self.sides, done, strict=True):
                for name, pattern in (keep or {}).items():
                    side.kept[name] = found[1] if (found := re.search(pattern, it.stdout)) else "none"
            theirs, ours = done
            assert theirs.returncode == code, (command, theirs.stderr)
            if theirs.returncode != ours.returncode:
                said = short(theirs.stderr or theirs.stdout), short(ours.stderr or ours.stdout)
                lines = [f"exit {theirs.returncode} | {ours.returncode} ({said[0]} | {said[1]})"]
            else:
                lines = differences(*(_lines(it.stdout) for it in done)) if output else []
            self._note(f"consul {command}", lines)


def _lines(output: str) -> list[str]:
    steady = (it for it in output.splitlines() if not re.search(r"Index|Time|Created At|Hash", it))
    return [" ".join(it.split()) for it in steady]


def _blocking(path: str, index: str, wait: str) -> str:
    return f"{path}{'&' if '?' in path else '?'}index={index}&wait={wait}"


def _has_waited(side: Side, path: str) -> bool:
    if not (index := side.ask("GET", path).headers.get("x-consul-index")):
        return False
    began = time.monotonic()
    side.ask("GET", _blocking(path, index, f"{SHORT_WAIT_S}s"))
    return time.monotonic() - began >= SHORT_WAIT_S


def _local_and_catalog(side: Side) -> tuple[object, object]:
    def of_services(rows):
        return {key: (it["Port"], it["Tags"] or []) for key, it in rows.items() if key != "consul"}

    def of_checks(rows):
        return {it["CheckID"]: (it["Status"], it["Output"]) for it in rows if it["CheckID"] != "serfHealth"}

    services, checks = side.ask("GET", "agent/services").body, side.ask("GET", "agent/checks").body
    node, health = side.ask("GET", f"catalog/node/{NODE}").body, side.ask("GET", f"health/node/{NODE}").body
    return (
        (of_services(services), of_checks(checks.values())),
        (of_services(node["Services"]), of_checks(health)),
    )


def _resolved(side: Side, name: str, kind: str) -> set[str]:
    query = dns.message.make_query(side.fill(name), kind, use_edns=True)
    response = dns.query.udp(query, "127.0.0.1", TIMEOUT_S, side.dns_port)
    sections = {"answer": response.answer, "authority": response.authority, "additional": response.additional}
    records = {
        f"{section} {re.sub('SOA .*', 'SOA', line)}"
        for section, sets in sections.items()
        for it in sets
        for line in it.to_text().splitlines()
        if "consul-network-segment" not in line
    }
    return records | {dns.rcode.to_text(response.rcode())}
