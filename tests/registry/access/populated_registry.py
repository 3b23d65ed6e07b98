"""A registry with rows of every table, in three colours, and the tokens that ask for them.

Narrow tokens may read what is amber. They may not read jade, which rows of amber name, nor cobalt, which
names amber. Every value that a row holds is a word of its own, so that whoever says it tells of that row.
"""

import base64
import json
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import dns.message
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from registry.agent.join.files import Membership
from registry.audit.settings import AuditSettings
from registry.catalog.cross_table.peerings import peering_command, update_link
from registry.catalog.state import State
from registry.catalog.tables.changes import HISTORY_HEAD
from registry.catalog.tables.peer_links import PEER_LINKS
from registry.catalog.tree import Tree
from registry.cluster import agents
from registry.identity.imported_tokens import shared_digest
from registry.identity.management import ManagementToken
from registry.liveness.limits import AgentTimeouts
from registry.measurements.tally import Edge, Tally
from registry.observe import seen_calls
from registry.processes import leader_loop
from registry.processes.settings import AclSettings
from tests.registry.access.rights import Rules, everything, may, node_identity, owner_of, service_identity
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.enrolment import join_text, joined
from tests.support.control_plane.peering import hand_driven
from tests.support.control_plane.registry import Client, running_registry
from tests.support.control_plane.tallies import latencies
from tests.support.identity.tokens import jwks, public_pem
from weft.pb.peering.v1.roles_pb2 import SharedRole, SharedToken

COLOURS = ("amber", "jade", "cobalt")
HOME = "opal-node"  # of the agent that is asked
MANAGEMENT = "secret-management-token"
DAY = "24h"

GONE = ("unknown", "deleted", "expired")
"""Tokens that nobody has: whatever needs a right at all is refused."""


def _all_but_hidden() -> Rules:
    rules: dict[str, Any] = {"mesh": "deny", "operator": "deny"}
    for kind in ("agent", "event", "key", "node", "query", "service", "session"):
        words = {"": "write"} | dict.fromkeys(("jade", "cobalt"), "deny")
        rules[f"{kind}_prefix"] = {label: {"policy": word} for label, word in words.items()}
    return rules


def _only(rules: Rules) -> Rules:
    return {key: it | rules[key] if key in rules else it for key, it in everything("deny").items()}


TOKENS: dict[str, Rules] = {
    "management": everything("write"),
    "anonymous": {},
    "nothing": everything("deny"),
    "reads everything": everything("read"),
    "identity of a service": service_identity("amber-svc"),
    "identity of a node": node_identity(HOME),
    "agent": node_identity("amber-vm") | {"membership": {"amber-vm": {"policy": "write"}}},  # its own
    "reads amber": {
        "service": {"amber-svc": {"policy": "read"}},
        "node": {"amber-node": {"policy": "read"}},
        "key_prefix": {"amber-key/": {"policy": "read"}},
    },
    "reads a service": {"service": {"amber-svc": {"policy": "read"}}},
    "owns amber": owner_of("amber"),
    "all but jade and cobalt": _all_but_hidden(),
    "operator": {"operator": "read"},
    "reads tokens": {"acl": "read"},
    "imported": _only(owner_of("amber")) | {"acl": "read"},
}


@dataclass
class PopulatedRegistry:
    """`secrets` of tokens by their names in TOKENS and GONE; `ids` of what the registry has named itself;
    `words` are what only those may be told who have the right beside them."""

    client: Client
    default_allow: bool
    audit: Path
    secrets: dict[str, str] = field(default_factory=dict)
    ids: dict[str, Any] = field(default_factory=dict)
    words: dict[str, str] = field(default_factory=dict)
    members: dict[str, Membership] = field(default_factory=dict)

    async def write(self, method: str, path: str, body: object = None) -> Any:
        """By the operator. Answers the JSON, if it is any."""
        status, _, answer = await self.client.call(method, path, body, X_Consul_Token=MANAGEMENT)
        assert status == 200, f"{method} {path}: {status} {answer.decode()}"
        return json.loads(answer) if answer[:1] in (b"{", b"[") else None

    @property
    def state(self) -> State:
        return self.client.registry.log.view()

    def may(self, rules: Rules, right: str) -> bool:
        """By `rights`. Reading many keys at once takes a right of its own where the default is to deny."""
        if right.startswith("key:list") and self.default_allow:
            return True
        return may(rules, right, default_allow=self.default_allow)

    def words_but(self, colour: str) -> list[str]:
        """All but those of rows of this colour."""
        own = {word: right.partition(" | ")[0] for word, right in self.words.items()}
        return [word for word, right in own.items() if colour not in word + right]

    def measure(self, source: str, destination: str, calls: int) -> None:
        """Calls that sidecars of both sides tell of, a hundredth of them failed."""
        for inbound in (True, False):
            edge = Edge(inbound, source, destination, "" if inbound else "default", "")
            self.client.registry.aggregator.add_calls(
                iter([(edge, Tally(calls, calls // 100, latencies({0.0004: calls})))])
            )

    def put_back(self, state: State) -> None:
        """The rows of `state`, as if a command had written them just now."""
        machine, now = self.client.registry.log._machine, self.state
        bookkeeping = {"index": now.index, "floor": now.index, "time_ms": now.time_ms, "answers": now.answers}
        machine.state = state.replace(**bookkeeping, moved=Tree(), tombstones=Tree())
        self.client.registry.definitions._runner._synced_index = -1  # other rows at the same index
        machine.watchers.notify_all()


@asynccontextmanager
async def filled(directory: Path, *, default_allow: bool) -> AsyncIterator[PopulatedRegistry]:
    """A running registry with all its rows."""
    management, audit = ManagementToken(MANAGEMENT), directory / "audit.log"
    acl = AclSettings(default_allow, management, key_list_policy=not default_allow)
    settings = {"audit": AuditSettings(audit), "agent_timeouts": AgentTimeouts(lost_after_s=3600.0)}
    # Nothing changes but by requests.
    with (
        patch.object(leader_loop, "POLL_INTERVAL_S", 3600.0),
        patch.object(seen_calls, "POLL_INTERVAL_S", 3600.0),
        patch.object(agents, "TICK_S", 3600.0),
    ):
        async with running_registry(acl=acl, node_name=HOME, **settings) as client:
            world = PopulatedRegistry(client, default_allow, audit)
            with ExitStack() as sidecars:
                await _fill(world, directory, sidecars)
                yield world


async def _fill(world: PopulatedRegistry, directory: Path, sidecars: ExitStack) -> None:
    registry = world.client.registry
    now = registry.aggregator._now()
    registry.aggregator._now = lambda: now  # what was measured stays the newest
    world.ids |= {"key": public_pem("p256"), "csr": _csr(), "domain": registry.trust_domain}
    for number, colour in enumerate(COLOURS, 1):
        await _catalog(world, colour, number)
        await _agent(world, colour, number)
        await _rows(world, colour, number)
        await _acl(world, colour)
        await _mesh(world, colour, number, sidecars)
        await _member(world, colour, directory)
    await _links(world)
    await _imported_token(world)
    await _tokens(world)
    await world.write(
        "PUT", "/v1/agent/check/register", {"Name": "of-the-node", "TTL": DAY, "Status": "passing"}
    )
    _, _, world.ids["snapshot"] = await world.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT)


async def _catalog(world: PopulatedRegistry, colour: str, number: int) -> None:
    """A node with an instance, its sidecar and a check. What is amber also runs on cobalt's node."""
    node, service = f"{colour}-node", f"{colour}-svc"
    world.words |= {
        node: f"node:read {node} | session:read {node}",
        f"meta-{node}": f"node:read {node}",
        f"10.9.{number}.1": f"node:read {node}",
        f"output-{node}": f"node:read {node}",
        service: f"service:read {service} | intention:read {service} | query:read {colour}-query",
        f"tag-{service}": f"service:read {service}",
        f"meta-{service}": f"service:read {service}",
        f"10.9.{number}.2": f"service:read {service}",
        f"output-{service}": f"service:read {service}",
    }
    row = {"Node": node, "Address": f"10.9.{number}.1", "NodeMeta": {"where": f"meta-{node}"}}
    checks = [
        {"CheckID": "up", "Name": "up", "Status": "passing", "Output": f"output-{node}"},
        {
            "CheckID": "ok",
            "Name": "ok",
            "Status": "passing",
            "Output": f"output-{service}",
            "ServiceID": service,
        },
    ]
    await world.write(
        "PUT", "/v1/catalog/register", row | {"Service": _instance(colour, number), "Checks": checks}
    )
    called = {"amber": "jade", "jade": "amber", "cobalt": "amber"}[colour]
    proxy = {
        "DestinationServiceName": service,
        "DestinationServiceID": service,
        "Upstreams": [{"DestinationName": f"{called}-svc", "LocalBindPort": 9100}],
    }
    sidecar = {"ID": f"{service}-sidecar-proxy", "Service": f"{service}-sidecar-proxy", "Port": 9000 + number}
    sidecar |= {"Kind": "connect-proxy", "Proxy": proxy}
    await world.write("PUT", "/v1/catalog/register", row | {"Service": sidecar})
    await world.write("PUT", "/v1/coordinate/update", {"Node": node, "Coord": {"Vec": [number / 1000] * 8}})
    if colour == "cobalt":
        far = _instance("amber", 1) | {"ID": "amber-far", "Tags": ["far"]}
        await world.write("PUT", "/v1/catalog/register", row | {"Service": far})


def _instance(colour: str, number: int) -> dict[str, Any]:
    service = f"{colour}-svc"
    return {
        "ID": service,
        "Service": service,
        "Address": f"10.9.{number}.2",
        "Port": 8000 + number,
        "Tags": [f"tag-{service}"],
        "Meta": {"what": f"meta-{service}"},
    }


async def _agent(world: PopulatedRegistry, colour: str, number: int) -> None:
    """An instance that the agent itself keeps and checks."""
    world.words[f"note-{colour}-svc"] = f"service:read {colour}-svc"
    await world.write("PUT", "/v1/agent/service/register", definition(colour, number))


def definition(colour: str, number: int) -> dict[str, Any]:
    service = f"{colour}-svc"
    return {
        "ID": f"{colour}-here",
        "Name": service,
        "Port": 8100 + number,
        "Tags": [f"tag-{service}"],
        "Check": {"CheckID": f"{colour}-check", "TTL": DAY, "Status": "passing", "Notes": f"note-{service}"},
        "Connect": {"SidecarService": {"Port": 9200 + number, "Checks": []}},
    }


async def _rows(world: PopulatedRegistry, colour: str, number: int) -> None:
    """Keys, a session, an event, a query, an intention."""
    node, service, key = f"{colour}-node", f"{colour}-svc", f"{colour}-key"
    event, query = f"{colour}-event", f"{colour}-query"
    value, payload = f"value-{key}--", f"payload-{event}"
    world.words |= {
        key: f"key:read {key}/one",
        value: f"key:read {key}/one",
        _base64(value): f"key:read {key}/one",
        f"session-{node}": f"session:read {node}",
        event: f"event:read {event}",
        _base64(payload)[:-4]: f"event:read {event}",
        query: f"query:read {query}",
        f"intent-{service}": f"intention:read {service} | intention:read {colour}-caller",
        f"{colour}-caller": f"intention:read {service} | intention:read {colour}-caller",
    }
    await world.write("PUT", f"/v1/kv/{key}/one", value.encode())
    await world.write("PUT", f"/v1/kv/{key}/two", value.encode())
    session = {"Node": node, "Name": f"session-{node}", "Checks": []}
    world.ids[f"{colour}-session"] = (await world.write("PUT", "/v1/session/create", session))["ID"]
    await world.write("PUT", f"/v1/event/fire/{event}", payload.encode())
    wish = {"Name": query, "Service": {"Service": service}}
    world.ids[f"{colour}-query"] = (await world.write("POST", "/v1/query", wish))["ID"]
    rule = {"SourceName": f"{colour}-caller", "DestinationName": service, "Action": "deny"}
    made = await world.write("POST", "/v1/connect/intentions", rule | {"Description": f"intent-{service}"})
    world.ids[f"{colour}-intention"] = made["ID"]
    names = {
        "by-name": (f"{service}.service.consul", "SRV"),
        "by-tag": (f"tag-{service}.amber-svc.service.consul", "SRV"),
        "by-mesh": (f"{service}.connect.consul", "SRV"),
        "by-query": (f"{query}.query.consul", "SRV"),
        "by-node": (f"{node}.node.consul", "ANY"),
        "by-address": (f"1.{number}.9.10.in-addr.arpa", "PTR"),
        "by-virtual": (f"{service}.virtual.consul", "A"),
    }
    for kind, (name, record) in names.items():
        asked = dns.message.make_query(name, record, id=7).to_wire()
        world.ids[f"{colour}-{kind}"] = base64.urlsafe_b64encode(asked).decode().rstrip("=")


async def _acl(world: PopulatedRegistry, colour: str) -> None:
    """A row of each table of the access control list, and a join token."""
    kinds = ("policy", "role", "method", "rule", "token", "join")
    world.words |= {f"{colour}-{kind}": "acl:read" for kind in kinds}
    world.words[f"secret-{colour}-token"] = "acl:write"
    config = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [world.ids["key"]],
        "BoundIssuer": f"{colour}-method",
    }
    bodies: dict[str, dict[str, Any]] = {
        "policy": {"Name": f"{colour}-policy", "Rules": f'key "{colour}-policy" {{ policy = "read" }}'},
        "role": {"Name": f"{colour}-role", "Policies": [{"Name": f"{colour}-policy"}]},
        "auth-method": {"Name": f"{colour}-method", "Type": "jwt", "Config": config},
        "binding-rule": {"AuthMethod": f"{colour}-method", "BindType": "role", "BindName": f"{colour}-rule"},
        "token": {"Description": f"{colour}-token", "SecretID": f"secret-{colour}-token"},
    }
    for kind, body in bodies.items():
        made = await world.write("PUT", f"/v1/acl/{kind}", body)
        world.ids[f"{colour}-{kind}"] = made.get("AccessorID") or made.get("ID") or made["Name"]
    wish = {"Node": f"{colour}-guest", "Description": f"{colour}-join"}
    world.ids[f"{colour}-join"] = (await world.write("PUT", "/v1/join-token", wish))["ID"]


async def _mesh(world: PopulatedRegistry, colour: str, number: int, sidecars: ExitStack) -> None:
    """Config entries, a canary, an experiment, a sidecar that subscribes, and calls that were measured."""
    service, registry = f"{colour}-svc", world.client.registry
    own = f"service:read {service}"
    world.words |= {f"{word}-{service}": own for word in ("config", "canary", "sidecar")}
    world.words |= {f"{colour}-exp": own, f"{colour}-idp": "mesh:read"}
    subsets = {name: {"Filter": f'Service.Meta.v == "{name}"'} for name in ("old", f"canary-{service}")}
    entries: list[dict[str, Any]] = [
        {"Kind": "service-defaults", "Protocol": "http", "Meta": {"said": f"config-{service}"}},
        {"Kind": "service-resolver", "DefaultSubset": "old", "Subsets": subsets},
        {"Kind": "service-canary", "ServiceSubset": f"canary-{service}", "Steps": [10, 100], "Interval": DAY},
    ]
    for entry in entries:
        await world.write("PUT", "/v1/config", entry | {"Name": service})
        world.ids.setdefault(f"{colour}-change", str(world.state[HISTORY_HEAD].last))
    keys = _base64(jwks("p256"))
    provider = {
        "Kind": "jwt-provider",
        "Name": f"{colour}-idp",
        "Audiences": ["*"],
        "JSONWebKeySet": {"Local": {"JWKS": keys}},
    }
    await world.write("PUT", "/v1/config", provider)
    other = "jade-svc" if colour == "amber" else "amber-svc"
    experiment = {"Name": f"{colour}-exp", "Service": service, "Duration": "30m", "Fault": {"Reset": True}}
    experiment["StopIf"] = [f"{other} error-rate>99%"]
    await world.write("PUT", "/v1/mesh/chaos/experiment", experiment)
    status = registry.proxies.track_subscription(
        f"dc1/{colour}-node/{service}", service, f"sidecar-{service}"
    )
    sidecars.enter_context(status)
    world.measure(service, other, 100 * number)


async def _member(world: PopulatedRegistry, colour: str, directory: Path) -> None:
    """An agent that has joined."""
    node = f"{colour}-vm"
    world.words[node] = f"operator:read | acl:read | node:read {node}"
    text = await join_text(world.client, {"Node": node}, X_Consul_Token=MANAGEMENT)
    (directory / node).mkdir()
    world.members[node] = member = await joined(world.client, directory / node, node, text)
    world.ids[node] = member.acl_accessor_id
    world.secrets["agent" if colour == "amber" else node] = member.acl_secret


async def _links(world: PopulatedRegistry) -> None:
    """What rows of one colour say of another."""
    world.words["jade-svc"] += " | service:read amber-svc"
    world.words["amber-svc"] += " | service:read jade-svc | service:read cobalt-svc | acl:read"
    # Amber's own node is far from cobalt's, and this one is near: that would show in the order.
    await world.write("PUT", "/v1/coordinate/update", {"Node": HOME, "Coord": {"Vec": [0.003] * 8}})
    exports = [{"Name": f"{colour}-svc", "Consumers": [{"Peer": f"{colour}-peer"}]} for colour in COLOURS]
    world.words |= {f"{colour}-peer": "mesh:read" for colour in COLOURS}
    await world.write(
        "PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": exports}
    )


async def _imported_token(world: PopulatedRegistry) -> None:
    """Its role and its ceiling have only amber and acl:write in common."""
    granted, ceiling = (json.dumps(owner_of("amber", it) | {"acl": "write"}) for it in ("cobalt", "jade"))
    world.secrets["imported"], world.ids["imported"] = "secret-of-a-peer", f"{acl_id(1)}@east"
    await world.write("PUT", "/v1/acl/policy", {"Name": "ceiling", "Rules": ceiling})
    digest = shared_digest(world.secrets["imported"], "east.weft", world.ids["domain"])
    objects = {
        f"role/{acl_id(1)}": SharedRole(name="ops", policies=[granted]).SerializeToString(),
        f"token/{acl_id(1)}": SharedToken(digest=digest, roles=[acl_id(1)]).SerializeToString(),
    }
    async with hand_driven(world.client, MANAGEMENT):
        await world.write("PUT", "/v1/acl/import/east", {"Ceiling": {"Name": "ceiling"}, "MaxStale": "48h"})
    fence, writer = world.state[PEER_LINKS].get(("east",)).fence, world.client.registry._writer
    await writer.propose(peering_command(import_from_peer={"fence": fence, "acl": objects}))
    await writer.propose(update_link(fence, health={"age_ms": 0}))


async def _tokens(world: PopulatedRegistry) -> None:
    """Those of TOKENS that are not there yet, and those that are gone."""
    world.secrets |= {"management": MANAGEMENT, "anonymous": "", "unknown": "secret-nobody-has-this"}
    wishes: dict[str, dict[str, Any]] = {
        "identity of a service": {"ServiceIdentities": [{"ServiceName": "amber-svc"}]},
        "identity of a node": {"NodeIdentities": [{"NodeName": HOME, "Datacenter": "dc1"}]},
        "deleted": {"Policies": [{"Name": "global-management"}]},
        "expired": {"Policies": [{"Name": "global-management"}], "ExpirationTTL": DAY},
    }
    for number, name in enumerate([name for name in (*TOKENS, *GONE) if name not in world.secrets]):
        if name in TOKENS and name not in wishes:
            policy = {"Name": f"own-{number}", "Rules": json.dumps(TOKENS[name])}
            await world.write("PUT", "/v1/acl/policy", policy)
            wishes[name] = {"Policies": [{"Name": policy["Name"]}]}
        secret = f"secret-{number}-of-a-caller"
        made = await world.write("PUT", "/v1/acl/token", wishes[name] | {"SecretID": secret})
        world.secrets[name] = secret
        if name == "deleted":
            await world.write("DELETE", f"/v1/acl/token/{made['AccessorID']}")
    authenticator = world.client.registry.authenticator
    assert authenticator is not None
    now_ms = authenticator._now_ms
    authenticator._now_ms = lambda: now_ms() + 25 * 3_600_000  # past the end of the one that expires


def _csr() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    made = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return base64.b64encode(made.public_bytes(Encoding.DER)).decode()


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
