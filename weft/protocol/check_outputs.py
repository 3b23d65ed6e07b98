"""Formats the health check outputs that programs act on, and gives each check its code. Sans-IO.

An agent's own verdicts, which routing reads, are stored as a code beside the text. The reports of a drain and
of a supervisor are parsed from their text, and so is a verdict that was stored without a code. Logs and
snapshots hold these texts, so they never change.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from ..kernel import codes
from ..kernel.codes import UNCODED, Code, Coded

_TTL_EXPIRED = "TTL expired"
_WHILE_AWAY = " while the agent was away"
_EXPOSED = "; reachable past the mesh at "
_VERDICTS = (Code.AGENT_AWAY, Code.TTL_EXPIRED)
_PROGRESS = re.compile(
    r"(?P<requests>\d{1,18}) requests open, (?P<begun>\d{1,18}) begun since"
    r"(, (?P<connections>\d{1,18}) connections in use)?"
)

CODED_TYPES = ("ttl", "alias", "maintenance")  # other checks' outputs come from outside Weft
EXPOSED_FILTER = f'Output contains "{_EXPOSED}"'  # filters cannot select a code


def ttl_expired(*, is_agent_away: bool) -> str:
    return with_absence(_TTL_EXPIRED, is_agent_away=is_agent_away)


def cannot_probe(cause: str) -> str:
    """Returns the output of a check that its agent cannot run. Servers treat it like a lost agent."""
    return with_absence(f"Probes could not run ({cause}), so nothing was checked", is_agent_away=True)


def with_absence(output: str, *, is_agent_away: bool) -> str:
    """Returns `output` with the suffix "while the agent was away" if `is_agent_away`, and else without.

    The suffix goes with the code AGENT_AWAY.
    """
    return output.removesuffix(_WHILE_AWAY) + _WHILE_AWAY * is_agent_away


def with_exposure(output: str, addresses: Sequence[str]) -> str:
    """Appends to `output` the `addresses` at which an application listens beyond loopback, if any."""
    return output + _EXPOSED + ", ".join(addresses) if addresses else output


def drain_progress(requests: int, begun: int, connections: int) -> str:
    in_use = f", {connections} connections in use" if connections else ""
    return f"{requests} requests open, {begun} begun since{in_use}"


def code_to_store(output: str, code: Code = Code.OTHER) -> str:
    """Returns what a check stores beside `output`: its agent's verdict `code`, if it is one.

    Any other check stores nothing, or OTHER if its output would be taken for a verdict.
    """
    if code in _VERDICTS:
        return code.value
    return Code.OTHER.value if code_of_output(output).code in _VERDICTS else ""


@lru_cache(256)  # most checks share their output, and each answer reads it
def code_of_output(output: str, stored: str = "") -> Coded:
    """Returns a check's code: the `stored` one, or else the one that its output says."""
    if stored:
        return codes.parse(stored)
    if output.endswith(_WHILE_AWAY):
        return Coded(Code.AGENT_AWAY)
    if output.startswith(_TTL_EXPIRED):
        return Coded(Code.TTL_EXPIRED)
    if _EXPOSED in output:
        return Coded(Code.EXPOSED, {"addresses": output.partition(_EXPOSED)[2].split(", ")})
    if match := _PROGRESS.fullmatch(output):
        return Coded(Code.DRAINING, {name: int(count) for name, count in match.groupdict().items() if count})
    return UNCODED


def code_of_check(check: Mapping[str, Any]) -> Coded:
    """Returns the code of a check in a response of the API."""
    return codes.parse(check["Code"], check.get("Facts")) if "Code" in check else UNCODED


def is_expired(ttl_check: Mapping[str, Any]) -> bool:
    """Whether a TTL check in an answer of the API has had no report in time."""
    return code_of_check(ttl_check).code in (Code.TTL_EXPIRED, Code.AGENT_AWAY)
