"""One ADS stream, state of the world or delta: what the client wants, holds and has refused. Sans-IO.

The rules are those of Envoy's document "xDS REST and gRPC protocol".
Each type has at most one unanswered response. Later changes and subscriptions are folded into the next one.
"""

import hashlib
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from weft.kernel.errors import UsageError
from weft.protocol.ports import without_port

from ..xds.names import CLUSTER, ENDPOINTS, EXTENSION, LISTENER, ROUTE, SECRET
from .secrets import is_mesh_secret

NAMES_MAX = 10_000  # per type and stream; a proxy needs a few names per upstream
LISTENERS_MAX = 1024  # named listeners per stream; gRPC asks for one per target, and each is compiled
NAME_CHARS_MAX = 1024  # for resource names and versions; the longest, cluster names, have about 400
LISTENER_WEIGHT = 10  # a listener's name counts tenfold against the memory limit, for its compiled form
REASON_CHARS_MAX = 500  # a client's NACK text is cut to this length
WILDCARD = "*"
KINDS = {
    CLUSTER: "cluster",
    ENDPOINTS: "endpoints",
    SECRET: "secret",
    EXTENSION: "filter",
    LISTENER: "listener",
    ROUTE: "route",
}
"""The xDS resource types in the order of sending, each with its name for error messages."""
# No other resource refers to these types. State-of-the-world xDS can delete only these types.
_ROOT_TYPES = (CLUSTER, LISTENER)
_NAMING_CLUSTERS = (EXTENSION, LISTENER, ROUTE)

Snapshot = Mapping[str, Mapping[str, bytes]]
"""Type URL -> name -> the encoded resource."""


class TooManyNames(UsageError):
    """Expected. A client has named more resources, or longer names, than a stream may have."""


class Request(NamedTuple):
    type_url: str
    nonce: str = ""
    error: str | None = None  # set if the request is a NACK
    subscribe: Collection[str] = ()  # in state-of-the-world xDS, the complete list of names
    unsubscribe: Collection[str] = ()
    held: Mapping[str, str] = {}  # in delta xDS, the versions that the client has from an earlier stream


class Response(NamedTuple):
    type_url: str
    nonce: str
    resources: Mapping[str, bytes]
    removed: tuple[str, ...]
    version: str  # a hash of all resources of this type that the client holds


def version_of(content: bytes) -> str:
    """Returns a resource's version: a hash of its content, which stays the same across restarts."""
    return hashlib.blake2b(content, digest_size=8).hexdigest()


@dataclass(slots=True)
class _Watch:
    names: set[str] = field(default_factory=set)
    # Whether the client has ever named a resource. Until it does, an empty list means the wildcard.
    has_named: bool = False
    nonce: str = ""  # the nonce of the newest response
    pending: set[str] = field(default_factory=set)  # names that need a response even if nothing changed
    sent: dict[str, bytes] = field(default_factory=dict)  # content last sent, by name, even if NACKed
    unacked: Response | None = None
    suspects: set[str] = field(default_factory=set)  # names in a refused batch; each is resent alone
    refused: dict[str, str] = field(default_factory=dict)  # the NACK text by name, or WILDCARD for all
    held: dict[str, str] = field(default_factory=dict)  # the versions that the first request listed
    held_bytes: int = 0  # memory of `held`; still charged after its names move to `sent`

    def is_subscribed(self, name: str) -> bool:
        return name in self.names or WILDCARD in self.names

    def forget(self, names: Collection[str]) -> None:
        for name in names:
            self.sent.pop(name, None)
            self.refused.pop(name, None)
            self.suspects.discard(name)
            self.pending.discard(name)

    def stored_names(self) -> set[str]:
        return self.names.union(self.pending, self.unacked.removed if self.unacked else ())


class Discovery:
    """The xDS state of one stream. It sends routes only once clusters are warm, except those in `urgent`."""

    def __init__(self, *, is_delta: bool, urgent: Collection[str] = ()) -> None:
        self._is_delta = is_delta
        self._urgent = urgent
        self._watches: dict[str, _Watch] = {}
        self._newest: Snapshot = {}
        self._snapshot: Snapshot = {}  # the newest snapshot, plus the old resources that `set_snapshot` keeps
        self._nonce = 0

    @property
    def is_awaiting_ack(self) -> bool:
        return any(watch.unacked for watch in self._watches.values())

    @property
    def held_bytes(self) -> int:
        """The memory that the client's resource names and NACK texts take."""
        return sum(
            _memory_bytes(watch.stored_names()) * (LISTENER_WEIGHT if type_url == LISTENER else 1)
            + _memory_bytes(watch.refused.values())
            + watch.held_bytes
            for type_url, watch in self._watches.items()
        )

    def subscribed_names(self, type_url: str) -> frozenset[str]:
        watch = self._watches.get(type_url)
        return frozenset(watch.names - {WILDCARD} if watch else ())

    def nack_messages(self) -> Iterator[str]:
        for type_url, watch in self._watches.items():
            for name, reason in sorted(watch.refused.items()):
                subject = f"a {KINDS[type_url]}" if name == WILDCARD else f"{KINDS[type_url]} {name}"
                yield f"{subject}: {reason}"

    def nack_message(self, type_url: str, name: str) -> str | None:
        watch = self._watches.get(type_url)
        if watch is None or watch.unacked or name in watch.suspects:
            return None
        return None if name in self._changed_resources(type_url, watch) else watch.refused.get(name)

    def set_snapshot(self, snapshot: Snapshot) -> None:
        """Switches to `snapshot`. Old resources stay available while an unanswered response may name them."""
        old = self._snapshot if self.is_awaiting_ack else {}
        merged = {
            type_url: {**old[type_url], **snapshot.get(type_url, {})}
            for type_url in old
            if type_url not in _ROOT_TYPES
        }
        self._newest = snapshot
        self._snapshot = {**snapshot, **merged}

    def receive(self, request: Request) -> None:
        """Processes a client's request, unless its resource type is unknown. Raises TooManyNames."""
        if request.type_url not in KINDS:
            return
        _check_names(request)
        watch = self._watches.get(request.type_url)
        if watch is None:
            watch = self._watches[request.type_url] = _Watch()
            self._subscribe(watch, request)
            if request.type_url != ENDPOINTS:  # always resend endpoints: their cluster may have changed
                watch.held = {
                    name: version for name, version in request.held.items() if watch.is_subscribed(name)
                }
                watch.held_bytes = _memory_bytes(chain(*watch.held.items()))
                watch.pending -= watch.held.keys() - {WILDCARD}
        elif watch.unacked:
            # Only the newest nonce is an ACK or NACK. A request with an older nonce was sent before our
            # response arrived. Its subscriptions still apply: the client has dropped the resources that it
            # omits, and may ask for them again.
            if request.nonce == watch.nonce:
                self._on_ack_or_nack(watch, watch.unacked, request.error)
            self._subscribe(watch, request)
        elif not self._is_stale(watch, request):
            self._subscribe(watch, request)

    def responses(self) -> Iterator[Response]:
        """Yields the responses that are due. Clusters are added before routes change, and removed after."""
        if self._is_delta and not self.is_awaiting_ack:
            self._snapshot = self._newest
        for type_url in KINDS:
            watch = self._watches.get(type_url)
            if watch is None or watch.unacked or type_url not in self._snapshot:
                continue
            if response := self._build_response(type_url, watch):
                watch.unacked = response
                watch.nonce = response.nonce
                yield response

    def _is_stale(self, watch: _Watch, request: Request) -> bool:
        """Whether a state-of-the-world request has an outdated nonce. False before our first response."""
        return not self._is_delta and bool(watch.nonce) and request.nonce not in ("", watch.nonce)

    def _subscribe(self, watch: _Watch, request: Request) -> None:
        old = watch.names
        requested = set(request.subscribe)
        watch.names = old.difference(request.unsubscribe) | requested if self._is_delta else set(requested)
        watch.has_named |= bool(request.subscribe or request.unsubscribe)
        if not watch.has_named and request.type_url in _ROOT_TYPES:
            watch.names.add(WILDCARD)
        _check_count(watch.names, LISTENERS_MAX if request.type_url == LISTENER else NAMES_MAX)
        owed = watch.names - old
        if self._is_delta:
            # Resend repeated and unsubscribed names. The client may have dropped those resources,
            # and cannot know whether its wildcard covers them.
            owed |= requested | (old - watch.names)
        else:
            watch.pending -= old - watch.names
        if WILDCARD in owed and WILDCARD in watch.names:
            owed.update(watch.sent, watch.held)
        watch.pending |= owed
        watch.forget([name for name in chain(watch.sent, watch.pending) if not watch.is_subscribed(name)])

    def _on_ack_or_nack(self, watch: _Watch, response: Response, error: str | None) -> None:
        watch.unacked = None
        is_complete = self._is_full_state(response.type_url)
        names = [WILDCARD] if is_complete else [name for name in response.resources if name in watch.sent]
        if error is None:
            for name in names:
                watch.refused.pop(name, None)
        elif is_complete or len(response.resources) == 1:
            watch.refused |= dict.fromkeys(names, " ".join(error[:REASON_CHARS_MAX].split()))
        else:
            watch.suspects.update(names)

    def _is_full_state(self, type_url: str) -> bool:
        """Whether a response of this type lists all resources, so that the client deletes omitted ones."""
        return not self._is_delta and type_url in _ROOT_TYPES

    def _build_response(self, type_url: str, watch: _Watch) -> Response | None:
        changed = self._changed_resources(type_url, watch)
        removed = self._removed_names(type_url, watch)
        # Resend requested resources that are deleted here but that the client may still use.
        outgoing = watch.pending.difference(changed, removed)
        changed |= {name: content for name in outgoing if (content := watch.sent.get(name))}
        if type_url in _NAMING_CLUSTERS and self._clusters_are_warming():
            urgent = self._urgent if type_url == ROUTE else ()
            changed = {
                name: changed_content
                for name, changed_content in changed.items()
                if without_port(name) in urgent
            }
            if not changed:
                return None
        if watch.suspects and not changed and not removed:
            name = min(watch.suspects)
            changed = {name: watch.sent[name]}
        if not (changed or removed or WILDCARD in watch.pending):
            return None
        watch.forget(removed)
        watch.sent |= changed
        watch.suspects -= changed.keys()
        watch.pending -= {WILDCARD, *changed}
        if type_url == CLUSTER and (endpoints := self._watches.get(ENDPOINTS)):
            # Resend a changed cluster's endpoints. Otherwise Envoy waits 15 s for them.
            endpoints.pending.update(filter(endpoints.is_subscribed, changed))
        self._nonce += 1
        resources = dict(watch.sent) if self._is_full_state(type_url) else changed
        version = version_of(b"".join(sent_content for _, sent_content in sorted(watch.sent.items())))
        return Response(type_url, str(self._nonce), resources, removed, version)

    def _changed_resources(self, type_url: str, watch: _Watch) -> dict[str, bytes]:
        resources = self._snapshot.get(type_url, {})
        while watch.held:
            name, version = watch.held.popitem()
            content = resources.get(name, b"")
            if watch.is_subscribed(name):
                watch.sent[name] = content if version == version_of(content) else b""
        return {
            name: resource
            for name, resource in resources.items()
            if watch.is_subscribed(name) and (name in watch.pending or watch.sent.get(name) != resource)
        }

    def _removed_names(self, type_url: str, watch: _Watch) -> tuple[str, ...]:
        """Returns the deleted names. Delta also lists the requested names that do not exist."""
        if self._is_delta:
            names = watch.pending.union(watch.sent)
        else:
            names = set(watch.sent if type_url in _ROOT_TYPES else ())
        missing = names.difference(self._snapshot[type_url], [WILDCARD])
        return tuple(sorted(missing.difference(self._retained_names(type_url, watch)))) if missing else ()

    def _retained_names(self, type_url: str, watch: _Watch) -> Iterable[str]:
        """Returns the names not to report as removed, because they may be in use or will arrive later."""
        # Do not report a pending secret as missing: Envoy would start listening and reset every handshake.
        if type_url == SECRET:
            return filter(is_mesh_secret, watch.pending.difference(watch.sent))
        if type_url == ENDPOINTS:
            clusters = self._watches.get(CLUSTER, _Watch())
            leaving = clusters.unacked.removed if clusters.unacked else ()
            return chain(self._snapshot.get(CLUSTER, ()), clusters.sent, leaving)
        if type_url == ROUTE:
            return () if self._is_acked(LISTENER) else watch.sent
        if type_url == EXTENSION:
            return () if self._is_acked(ROUTE) else watch.sent
        if type_url == CLUSTER:
            # Keep old clusters until the client has accepted the new listeners and routes. Also keep them in
            # the first response: a reconnecting client may not have subscribed to those yet.
            if WILDCARD in watch.pending or not all(map(self._is_acked, _NAMING_CLUSTERS)):
                return watch.sent
            if not self._is_delta and LISTENER in self._watches:
                return watch.names  # gRPC stays subscribed to a cluster for as long as a call uses it
        return ()

    def _clusters_are_warming(self) -> bool:
        """Whether Envoy has yet to ACK clusters, as it does once they are warm. A cold one answers 503."""
        watch = self._watches.get(CLUSTER)
        return watch is not None and WILDCARD in watch.names and watch.unacked is not None

    def _is_acked(self, type_url: str) -> bool:
        watch = self._watches.get(type_url)
        if watch is None:
            return True
        if type_url == LISTENER and watch.sent.keys() - self._snapshot.get(LISTENER, {}).keys():
            return False  # a deleted listener still leads to its routes and clusters
        is_unsettled = watch.unacked or watch.suspects or watch.refused
        return not (is_unsettled or self._changed_resources(type_url, watch))


def _check_names(request: Request) -> None:
    for names in (request.subscribe, request.unsubscribe, request.held):
        _check_count(names, NAMES_MAX)
    texts = chain(request.subscribe, request.unsubscribe, *request.held.items())
    if any(len(text) > NAME_CHARS_MAX for text in texts):
        raise TooManyNames(f"a resource name or version is over {NAME_CHARS_MAX} characters: shorten it")


def _check_count(names: Collection[str], maximum: int) -> None:
    if len(names) > maximum:
        raise TooManyNames(f"more than {maximum} resources of one type: subscribe to fewer")


def _memory_bytes(texts: Iterable[str]) -> int:
    return sum(map(sys.getsizeof, texts))
