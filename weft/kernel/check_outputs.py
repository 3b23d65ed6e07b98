"""Sans-IO. Writes the outputs of checks that programs act on, and derives their codes.

The catalog stores only a check's text, and servers of all versions pass it on. So the writer and the reader
share the words below, and the API adds the code when it answers. Servers must know new words before agents
and supervisors write them.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from . import codes, older_texts
from .codes import UNCODED, Code, Coded

_TTL_EXPIRED = "TTL expired"
_WHILE_AWAY = " while the agent was away"
_EXPOSED = "; reachable past the mesh at "
_PROGRESS = {"requests": "requests open", "begun": "begun since", "connections": "connections in use"}

CODED_TYPES = ("ttl", "alias", "maintenance")  # the other checks quote a foreign program
EXPOSED_FILTER = " or ".join(
    f'Output contains "{it}"' for it in sorted({_EXPOSED, older_texts.EXPOSED_MARKER})
)
"""Selects the checks with the code EXPOSED, also at servers that know no codes."""


def ttl_expired(*, is_agent_away: bool) -> str:
    return with_absence(_TTL_EXPIRED, is_agent_away=is_agent_away)


def with_absence(output: str, *, is_agent_away: bool) -> str:
    """Says whether a TTL or alias check has turned critical without news of its instance."""
    return output.removesuffix(_WHILE_AWAY) + _WHILE_AWAY * is_agent_away


def with_exposure(output: str, addresses: Sequence[str]) -> str:
    """Adds the `addresses` at which an application listens beyond loopback."""
    return output + _EXPOSED + ", ".join(addresses) if addresses else output


def drain_progress(requests: int, begun: int, connections: int) -> str:
    counts = {"requests": requests, "begun": begun} | ({"connections": connections} if connections else {})
    return ", ".join(f"{count} {_PROGRESS[name]}" for name, count in counts.items())


@lru_cache(256)  # most checks share their output, and each answer reads it
def code_of_output(output: str) -> Coded:
    if output.endswith(_WHILE_AWAY):
        return Coded(Code.AGENT_AWAY)
    if output.startswith(_TTL_EXPIRED):
        return Coded(Code.TTL_EXPIRED)
    if _EXPOSED in output:
        return Coded(Code.EXPOSED, {"addresses": output.partition(_EXPOSED)[2].split(", ")})
    return _read_progress(output) or older_texts.of_check_output(output)


def _read_progress(output: str) -> Coded | None:
    names, counts = {words: name for name, words in _PROGRESS.items()}, {}
    for part in output.split(", ", len(names)):
        count, _, words = part.partition(" ")
        if not (words in names and count.isdecimal() and len(count) <= 18):
            return None
        counts[names[words]] = int(count)
    return Coded(Code.DRAINING, counts) if counts.keys() >= {"requests", "begun"} else None


def code_of_check(check: Mapping[str, Any]) -> Coded:
    """Returns the code of a check in an answer of the API. An older server adds none."""
    if "Code" in check:
        return codes.parse(check["Code"], check.get("Facts"))
    return code_of_output(check["Output"]) if check.get("Output") else UNCODED


def is_expired(ttl_check: Mapping[str, Any]) -> bool:
    """Whether a TTL check in an answer of the API has had no report in time."""
    return code_of_check(ttl_check).code in (Code.TTL_EXPIRED, Code.AGENT_AWAY)
