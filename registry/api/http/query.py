"""The query string, by the conventions that all `/v1` endpoints share."""

import re
import uuid
from collections.abc import Iterable, Mapping
from enum import StrEnum
from urllib.parse import urlencode

from multidict import MultiMapping

from weft.kernel.durations import InvalidDuration, parse_duration_s

from ...config_entries.peer_name import PEER_NAME, PEER_NAME_HINT
from .errors import BadRequest, CasInvalid, NoSuchDatacenter

INDEX_MAX = 2**64 - 1
WAIT_DEFAULT_S = 300.0  # Consul's documented default
WAIT_MAX_S = 600.0  # Consul's documented maximum
_TENANCY = ("ns", "partition", "peer", "sameness-group")
_SCOPE = frozenset(("dc", *_TENANCY))
_TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))  # Go's strconv.ParseBool
_FALSE = frozenset(("0", "f", "F", "FALSE", "false", "False"))
_MAX_AGE = re.compile(r"(max-age|stale-if-error)=\d{1,10}|must-revalidate|no-cache")


class Consistency(StrEnum):
    """A read's consistency mode. The value goes into X-Consul-Effective-Consistency."""

    DEFAULT = "leader"
    STALE = "stale"
    CONSISTENT = "consistent"


class Query:
    """A query string. If a single-valued key is repeated, the first value counts."""

    __slots__ = ("_values",)

    def __init__(self, values: MultiMapping[str]) -> None:
        self._values = values

    @property
    def is_empty(self) -> bool:
        return not self._values

    def flag(self, name: str) -> bool:
        return name in self._values

    def text(self, name: str) -> str:
        return self._values.get(name, "")

    def all(self, name: str) -> tuple[str, ...]:
        return tuple(self._values.getall(name, ()))

    def pairs(self) -> Iterable[tuple[str, str]]:
        return self._values.items()

    def boolean(self, name: str) -> bool:
        """Parses a boolean. A bare `?passing` means `?passing=true`. Raises BadRequest."""
        value = self._values.get(name)
        if value is None or value in _FALSE:
            return False
        if value == "" or value in _TRUE:
            return True
        raise BadRequest(f"Invalid value for ?{name}")

    def index(self) -> int:
        """Parses `?index=`, which a blocking query waits to exceed. 0 does not block. Raises BadRequest."""
        if not (text := self._values.get("index")):
            return 0
        if not text.isascii() or not text.isdigit() or len(text) > 20 or int(text) > INDEX_MAX:
            raise BadRequest("Invalid index")
        return int(text)

    def unsigned(self, name: str) -> int | None:
        """Returns an unsigned 64-bit number, or None if the key is absent. Raises CasInvalid."""
        text = self._values.get(name)
        if text is None:
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) <= INDEX_MAX):
            raise CasInvalid(text)
        return int(text)

    def to_redacted_string(self) -> str:
        return urlencode([(key, value) for key, value in self._values.items() if key != "token"])

    def wait_s(self) -> float:
        """How long to block, in seconds, jitter not included. Raises BadRequest."""
        text = self._values.get("wait")
        try:
            wait_s = parse_duration_s(text) if text else 0.0
        except InvalidDuration:
            raise BadRequest("Invalid wait time") from None
        return min(wait_s, WAIT_MAX_S) if wait_s > 0 else WAIT_DEFAULT_S

    def consistency(self, headers: Mapping[str, str]) -> Consistency:
        """Returns the requested consistency mode. Raises BadRequest if the query's flags conflict."""
        given = self._values
        stale = "stale" in given or ("max_stale" in given and self.max_stale_s() is not None)
        if cached := "cached" in given:
            _check_cache_control(headers.get("Cache-Control", ""))
        if "consistent" in given:
            if stale or cached:
                other = "stale" if stale else "cached"
                raise BadRequest(f"Cannot specify ?{other} with ?consistent, conflicting semantics.")
            return Consistency.CONSISTENT
        return Consistency.STALE if stale else Consistency.DEFAULT

    def max_stale_s(self) -> float | None:
        """Returns the greatest allowed age of a stale answer, or None for no limit. Raises BadRequest."""
        text = self._values.get("max_stale")
        try:
            return parse_duration_s(text) if text else None
        except InvalidDuration:
            raise BadRequest(f'Invalid max_stale value "{text}"') from None

    def peer(self) -> str:
        """Returns the peer to read from, or "" for this cluster. Raises BadRequest."""
        peer = self.text("peer")
        if peer and not PEER_NAME.fullmatch(peer):
            raise BadRequest(f'Invalid query parameter: "peer": {PEER_NAME_HINT}')
        return "" if peer == "default" else peer

    def check_scope(self, datacenter: str, *, takes_peer: bool = False) -> str:
        """Checks the datacenter and tenancy parameters, and returns the peer to read from, or "".

        Raises NoSuchDatacenter for another datacenter, and BadRequest for another tenant.
        """
        if _SCOPE.isdisjoint(self._values):
            return ""
        if self.text("dc") not in ("", datacenter):
            raise NoSuchDatacenter
        for name in _TENANCY:
            if self.text(name) not in ("", "default") and not (takes_peer and name == "peer"):
                raise BadRequest(f'Invalid query parameter: "{name}": omit it or use "default"')
        return self.peer()


def _check_cache_control(header: str) -> None:
    for directive in filter(None, (part.strip().lower() for part in header.split(","))):
        if not _MAX_AGE.fullmatch(directive):
            raise BadRequest("Invalid Cache-Control header.")


def parse_uuid(text: str, kind: str) -> str:
    """Returns the normalised UUID, or raises BadRequest. Clients would mistake a 404 for an empty result."""
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise BadRequest(f"failed {kind} lookup: the ID must be a UUID of 36 characters") from None
