"""The compiled proxies agree with the model, and plans name each edit that lets more in."""

from dataclasses import replace

import pytest

from registry.api.agent.authorize import decide
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.cross_table.entry_sets import apply_entries
from registry.catalog.cross_table.history import add_author
from registry.catalog.named_ports import NamedPort
from registry.catalog.tables.changes import HISTORY_HEAD
from registry.catalog.tables.intentions import delete_intention
from registry.changes.access.compare import access_changes
from registry.changes.access.finding import Level
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.mesh.compile import ProxyCompiler, Settings
from registry.rollouts.watch.undo import undo_plan
from sidecar.explain.decisions import explain_inbound
from sidecar.h2.fields import request_head
from sidecar.policy.admit import admit_request
from sidecar.policy.authorize import Authorizer
from sidecar.policy.compile import compile_snapshot
from sidecar.policy.decisions import RequestValues
from sidecar.policy.ext_authz import make_allowed
from sidecar.policy.forwarded import Client
from sidecar.policy.ingress_routing import IngressRouter
from sidecar.policy.match import Matcher
from tests.guards.draws import Draws, headers_of, play
from tests.guards.model import CALLS, PLAINTEXT_CALLS, VISITS, place_of
from tests.registry.mesh.cluster_catalogs import joined
from tests.support.control_plane.catalog import proxy, service, stamp
from tests.support.plugins.tiers import first_seeds
from weft.identity.spiffe import SpiffeId
from weft.kernel.steps import run_steps
from weft.pb.catalog.v1.change_pb2 import Author

PORTS = {"plain": 9080, "strict": 9443, "simple": 9090}
NOW = 1.0


def fields_of(request, path="/"):
    pseudo = {
        ":method": "GET",
        ":scheme": "http",
        ":authority": "shop.test",
        ":path": path,
        "x-user": "admin",
    }
    return tuple((name.encode(), it.encode()) for name, it in (pseudo | headers_of(request)).items())


class CompiledMesh:
    def __init__(self):
        east, west = joined()
        self.world, self.compiler = east.world, ProxyCompiler(Settings(False))
        self.domains = {"": east.domain, "west": west.domain}
        for name in "blog", "orders":
            ports = NamedPort("http", 8080), NamedPort("admin", 8081)
            self.world.register(service(name, ports=ports, address="192.0.2.7"), proxy(name, name))
        self.world.register(service("edge", kind="api-gateway"), service("lobby", kind="ingress-gateway"))

    def write(self, key, entry):
        return self._do(
            key,
            set_config_entry(stamp(), encode_entry(entry_from_json(entry)))
            if entry
            else delete_config_entry(stamp(), *key),
        )

    def delete_intention(self, source, destination):
        return self._do(
            ("service-intentions", destination),
            delete_intention(stamp(), source, destination),
        )

    def undo(self):
        plan = run_steps(undo_plan(self.world.state, self.before[HISTORY_HEAD].last + 1))
        return plan.writes and self._do(*plan.writes, apply_entries(stamp(), plan.command()))

    def _do(self, key, command):
        self.before = self.world.state
        add_author(command, Author())
        self.world.do(command)
        findings = run_steps(access_changes(self.before, self.world.state, [key], False))
        return [it.subject for it in findings if it.level is Level.WARNING], [it.subject for it in findings]

    def agrees_with(self, model):
        state, routers = self.world.state, {}
        proxies = {
            it: compile_snapshot(self.compiler.resources(state, f"dc1/n1/{it}"), 1)
            for it in ("blog", "orders", "edge", "lobby")
        }
        for call in CALLS:
            (name, _, peer), (called, _, port) = call.caller.partition("@"), call.place.partition(":")
            caller, own = SpiffeId(self.domains[peer], "dc1", name), proxies[called]
            own = replace(own, inbound=own.inbound.other_ports[port]) if port else own
            passes = not explain_inbound(own, caller, fields_of(call), NOW).refused
            assert bool(passes and (call.cookie or not own.inbound.admission.ext_authz)) == model.admits(
                call
            ), call
            assert model.admits(call) or not decide(state, caller, called, default_allow=False)[0], call
        for call in PLAINTEXT_CALLS:
            called, _, port = call.place.partition(":")
            assert admits_plaintext(proxies[called].inbound.for_port(port), call) == model.admits(call), call
        for it in proxies["edge"], proxies["lobby"]:
            admission = it.inbound.admission
            verifiers = Authorizer((), False, admission).verifiers
            routers |= {
                port.listen.port: (it, IngressRouter(port, admission, verifiers, it.role.inherited))
                for port in it.role.ports
            }
        for visit in VISITS:
            assert forwarded(visit, *routers[PORTS[visit.listener]]) == model.forwards(visit), visit


def admits_plaintext(inbound, call):
    admission = inbound.admission
    verdict = Authorizer((), False, admission, is_permissive=bool(inbound.plaintext)).plaintext
    result = admit_request(verdict, request_head(fields_of(call)), call.caller, NOW, admission.paths, False)
    return bool(not result.refused and (call.cookie or not admission.ext_authz))


def forwarded(visit, snapshot, router):
    head, client = request_head(fields_of(visit, visit.path)), Client("", (), has_certificate=True)
    routed = router.route(head, RequestValues(NOW), client)
    if routed.authorizers and visit.cookie:
        routed = router.route(
            head,
            RequestValues(NOW),
            client,
            make_allowed(*routed.authorizers, ((b"x-user", visit.cookie.encode()),)),
        )
    if routed.refusal or routed.authorizers:
        return None
    routes = snapshot.upstreams[routed.rule.splits[0].target].routes
    target = snapshot.targets[
        next(it for it in routes if Matcher(it.match).matches(*routed.onward)).splits[0].target
    ]
    return place_of(target.service, target.port)


@pytest.mark.parametrize("seed", first_seeds(4, of=400))
def test_random_entries_edits_and_undos_match_model(seed):
    play(Draws(seed, PORTS), CompiledMesh(), steps=8)
