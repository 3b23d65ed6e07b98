"""Rows and commands for tests of the registry's core: short to write, valid unless said otherwise."""

import hashlib
import itertools
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from registry.catalog.apply import Applied, apply, check_proposal, raise_if_refused
from registry.catalog.command import Stamp, new_command
from registry.catalog.cross_table.registrations import register
from registry.catalog.request_dedup import CommandResult
from registry.catalog.servers import COMMAND_VERSION_META, GRPC_META, ID_META
from registry.catalog.state import Cluster, Read, State, WatchKey
from registry.catalog.tables.checks import CHECKS, Check
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.catalog.tables.intentions import Intention
from registry.catalog.tables.nodes import NODES, Node, watch_node
from registry.catalog.tables.revocations import REVOCATIONS, WATCH_REVOCATIONS, Revocation
from registry.catalog.tables.roots import CaRoot, root_to_pb
from registry.catalog.tables.services import CONNECT_PROXY, Proxy, Service, get_instance, watch_instance
from registry.errors import InvalidCommand, ResultCode
from registry.mesh.compile import ProxyCompiler, Settings
from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.mesh.v1 import mesh_pb2 as pb

CLUSTER = Cluster("11111111-2222-3333-4444-555555555555", "dc1", "11111111-2222-3333-4444-555555555555.weft")
_numbers = itertools.count(1)


def stamp(time_ms: int = 1_000) -> Stamp:
    """A request id that no other command has."""
    return Stamp(time_ms, next(_numbers).to_bytes(16, "big"))


def node(name: str = "n1", **fields: Any) -> Node:
    return Node(name=name, **{"address": "10.0.0.1", "datacenter": "dc1", **fields})


def service(service_id: str, name: str = "", on: str = "n1", **fields: Any) -> Service:
    return Service(
        node=on, id=service_id, name=name or service_id, datacenter="dc1", **{"port": 8080, **fields}
    )


def server(server_id: str, version: int = COMMAND_VERSION) -> Service:
    """A server's own entry, which says what it knows."""
    return service("consul", meta={ID_META: server_id, COMMAND_VERSION_META: str(version)})


def add_server(at: Stamp, host: str, grpc_port: int) -> Command:
    """The command that lists a further server, s2."""
    row = server("s2")
    row = replace(row, node="s2", meta={**row.meta, GRPC_META: str(grpc_port)})
    return register(at, node("s2", address=host), [row])


def proxy(service_id: str, name: str, on: str = "n1", **fields: Any) -> Service:
    """The sidecar of an instance; `fields` are those of its Proxy."""
    return Service(
        node=on,
        id=f"{service_id}-sidecar-proxy",
        name=f"{name}-sidecar-proxy",
        datacenter="dc1",
        kind=CONNECT_PROXY,
        port=21000,
        proxy=Proxy(name, service_id, local_port=8080, **fields),
    )


def check(
    check_id: str, service_id: str = "", status: str = "passing", on: str = "n1", **fields: Any
) -> Check:
    return Check(node=on, id=check_id, name=check_id, status=status, service_id=service_id, **fields)


def intention(source: str, destination: str, allow: bool = True) -> Intention:
    return Intention(source, destination, allow, id=f"00000000-0000-4000-8000-{next(_numbers):012x}")


def root(name: str = "r1", **fields: Any) -> CaRoot:
    return CaRoot(
        id=name,
        name=name,
        not_after_ms=10**13,
        **{"trust_domain": CLUSTER.trust_domain, "certificate_der": b"der " + name.encode(), **fields},
    )


def digest(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


@dataclass
class MemoryCatalog:
    """A catalog that commands are applied to one after the other."""

    state: State = field(default_factory=State)
    log: list[Command] = field(default_factory=list)

    @classmethod
    def set_up(cls) -> MemoryCatalog:
        """With the cluster's name and the node n1."""
        world = cls()
        world.do(init_cluster(stamp(), CLUSTER))
        world.do(register(stamp(), node()))
        return world

    def attempt(self, command: Command) -> Applied:
        """Applies the command; its outcome may be a refusal. Invalid input does not enter the log."""
        try:
            check_proposal(command)
        except InvalidCommand as refusal:
            answer = CommandResult(self.state.time_ms, self.state.index, ResultCode.INVALID, str(refusal), "")
            return Applied(self.state, answer, frozenset())
        done = apply(self.state, command, self.state.index + 1)
        self.log.append(command)
        self.state = done.state
        return done

    def do(self, command: Command) -> frozenset[WatchKey]:
        """Applies a command that must succeed; answers what it touched."""
        done = self.attempt(command)
        raise_if_refused(done.answer)
        return done.touched

    def register(self, *rows: Service | Check, on: str = "n1") -> frozenset[WatchKey]:
        services = [row for row in rows if isinstance(row, Service)]
        checks = [row for row in rows if isinstance(row, Check)]
        return self.do(register(stamp(), self.state[NODES].get((on,)) or node(on), services, checks))


def set_roots(stamp: Stamp, roots: Iterable[CaRoot], expected_epoch: int) -> Command:
    """Replaces the CA's roots. Conflict unless `State.roots_epoch` is `expected_epoch` (0 at first)."""
    command = new_command(stamp)
    command.set_roots.CopyFrom(
        command_pb2.SetRoots(roots=map(root_to_pb, roots), expected_epoch=expected_epoch)
    )
    return command


def read_instance(state: State, key: str) -> Read[Service | None]:
    return state.read(get_instance(state, key), watch_instance(key))


def read_revocations(state: State) -> Read[tuple[Revocation, ...]]:
    return state.read(tuple(state[REVOCATIONS].values()), WATCH_REVOCATIONS)


def read_check(state: State, node: str, check_id: str) -> Read[Check | None]:
    return state.read(state[CHECKS].get((node, check_id)), watch_node(node))


def compile_proxy(state: State, instance_key: str, settings: Settings) -> dict[str, pb.Resource]:
    """As `ProxyCompiler.resources`, for one proxy."""
    return ProxyCompiler(settings).resources(state, instance_key)
