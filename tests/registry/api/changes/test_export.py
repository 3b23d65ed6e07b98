"""An export, applied to an empty cluster, gives the same proxies: for every field of every kind."""

import re
from contextlib import suppress
from functools import cache
from itertools import islice
from random import Random

import orjson
import pytest

from registry.api.changes.export import collect_entries
from registry.catalog.apply import apply
from registry.catalog.cross_table.entry_sets import apply_entries
from registry.catalog.named_ports import NamedPort
from registry.catalog.tables.services import SERVICES
from registry.changes.plan import build_plan, read_entries
from registry.changes.roles import ROLES
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import KINDS
from registry.config_entries.schema import fields_of, read
from registry.config_entries.settings import declared_effects
from registry.mesh.compile import ProxyCompiler, Settings
from tests.guards.samples import LISTENER, OBJECTS, SUBSETS, leaves, values_for
from tests.registry.mesh.cluster_catalogs import joined
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.control_plane.catalog import proxy, service, stamp
from tests.support.data_plane.ingress import SHOP
from weft.formats.json_fields import canonical_key
from weft.kernel.steps import run_steps
from weft_cli.folders.files import read_folder, write_folder

ROUNDS_MAX, DRAWS_MAX = 100, 50
EXPORTED = {name: kind for name, kind in KINDS.items() if not kind.IS_TASK}
NAMES = {  # by kind; orders by default
    "service-defaults": ["orders", "web", "it", "outside"],
    "service-intentions": ["orders", "outside", "*"],
    "ingress-gateway": ["front"],
    "api-gateway": ["it"],
    "terminating-gateway": ["out"],
    "jwt-provider": ["idp"],
    "sameness-group": ["shops"],
    "inline-certificate": ["shop"],
}
NEEDED = [
    PROVIDER,
    SHOP | {"Name": "shop"},
    {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "west"}]},
    {
        "Kind": "api-gateway",
        "Name": "it",
        "Listeners": [LISTENER, {"Name": "b", "Port": 9081, "Protocol": "tcp"}],
    },
    {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "outside"}]},
    {"Kind": "service-intentions", "Name": "audit", "JWT": asks()},
    *({"Kind": "service-resolver", "Name": it, **SUBSETS} for it in ("orders", "audit")),
]
"""What the drawn entries refer to, and intentions that have no row for any source."""
REFERENCES = {
    **dict.fromkeys(("ServiceSubset", "DefaultSubset"), "v1"),
    "Service": "audit",
    "Peer": "west",
    "Datacenter": "dc1",
    "SamenessGroup": "shops",
    "SectionName": "a",
    "Hostnames": ["a.test"],
    "ReplaceFullPath": "/b",
    "Email": "a@a.test",
    "CACertificates": SHOP["Certificate"],
}
STARTS = OBJECTS | {
    "AcmeCertificate": [{"Hostnames": ["a.test"], "Directory": "https://a.test", "AcceptTerms": True}],
}
# The first are refused. The last has only one value, which is not stored.
NEVER_STORED = re.compile(r"service-defaults\.UpstreamConfig\.Defaults\.(Name|Peer)|.*\.Sources\.Type")
UUID = re.compile(rb"[0-9a-f]{8}-[0-9a-f-]{27}")


@cache
def valid_values(kind, attribute):
    _, spec, default = next(it for it in fields_of(kind).values() if it.attribute == attribute)
    found, candidates = [], ["7s", "70ms"] if spec.is_duration else values_for(spec)
    for it in [REFERENCES[spec.name]] if spec.name in REFERENCES else candidates:
        with suppress(InvalidEntry):
            found += [it] if spec.read(it, "") != default else []
    return found


def draw(random, kind, path, wanted, **fixed):
    """A JSON object with as many of the `wanted` fields as go together."""
    start = random.choice(STARTS.get(kind.__name__, [{}])) | fixed
    document, fields = start, [it for it in fields_of(kind).values() if it.spec.is_supported]
    for attribute, spec, _ in random.sample(fields, len(fields)):
        at = f"{path}.{spec.name}"
        if spec.name in fixed or at not in wanted or (spec.name in start and not spec.inner):
            continue
        if spec.inner and random.random() < 0.2:  # so that objects which exclude each other get their turns
            continue
        if spec.inner:
            value = draw(random, spec.inner, at, wanted)
            if spec.what.startswith("list"):
                value = [value, *document.get(spec.name, [])[1:]]
            elif spec.what.startswith("objects"):
                value = {"v1": value}
        else:
            value = random.choice(valid_values(kind, attribute))
        if is_valid(kind, document | {spec.name: value}):
            document = document | {spec.name: value}
    return document


def is_valid(kind, document):
    with suppress(InvalidEntry):
        return read(kind, document, "")


def paths_in(kind, document, path):
    for key, value in document.items():
        spec = fields_of(kind)[canonical_key(key)].spec
        yield f"{path}.{key}"
        if spec.inner:
            items = value.values() if spec.what.startswith("objects") else value
            for it in [value] if spec.what == "object" else items:
                yield from paths_in(spec.inner, it, f"{path}.{key}")


def empty_cluster():
    east, _ = joined()
    east.gateway("192.0.2.1")
    east.world.register(
        service("o", "orders", ports=(NamedPort("http", 8080), NamedPort("admin", 8081))),
        proxy("o", "orders"),
        service("outside", address="a.test"),
        service("it", kind="api-gateway"),
        service("front", kind="ingress-gateway"),
        service("out", kind="terminating-gateway"),
    )
    return east.world.state


def applied(state, documents):
    """Returns the state after `weft apply`, and why it was refused."""
    writes, problems = run_steps(read_entries(state, map(orjson.dumps, documents)))
    plan = run_steps(build_plan(state, writes))
    if problems or plan.refusals or not plan.revisions:
        return state, [*problems, *plan.refusals]
    done = apply(state, apply_entries(stamp(), plan.command()), state.index + 1)
    assert not done.answer.code
    return done.state, []


def compiled(state):
    """Without the ids of intentions, which each cluster makes up."""
    compiler = ProxyCompiler(Settings(False))
    return {
        (row.id, name): UUID.sub(
            b"", getattr(it, it.WhichOneof("body")).SerializeToString(deterministic=True)
        )
        for row in state[SERVICES].values()
        if row.kind in ROLES
        for name, it in compiler.resources(state, row.instance_key).items()
    }


def through_folder(documents, folder):
    """What a folder holds after `weft config export`. The operator adds the private key."""
    write_folder(folder, documents, force=False)
    files, errors, _ = read_folder(folder)
    assert not errors
    found = [orjson.loads(it.body) for it in files]
    return [it | {"PrivateKey": SHOP["PrivateKey"]} if "PrivateKey" in it else it for it in found]


@pytest.mark.parametrize("seed", [1, *(pytest.param(it, marks=pytest.mark.long) for it in range(2, 20))])
def test_export_applied_to_empty_cluster_gives_the_same_proxies(seed, tmp_path):
    random, empty = Random(seed), empty_cluster()
    start, refusals = applied(empty, NEEDED)
    assert not refusals
    paths = (
        ".".join((name, *(it.name for it in specs))) for name in EXPORTED for specs in leaves(KINDS[name])
    )
    missing = {it for it in paths if not NEVER_STORED.fullmatch(it)}
    for number in range(ROUNDS_MAX):
        state, wanted = start, {it[: dot.start()] for it in missing for dot in re.finditer(r"\.|$", it)}
        for word, kind in (it for it in EXPORTED.items() if it[0] in wanted):
            name = kind.ONLY_NAME or random.choice(NAMES.get(word, ["orders"]))
            draws = (draw(random, kind, word, wanted, Kind=word, Name=name) for _ in range(DRAWS_MAX))
            useful = (it for it in draws if not missing.isdisjoint(paths_in(kind, it, word)))
            state, _ = applied(state, islice(useful, 1))
        documents = run_steps(collect_entries(state, lambda _: True))
        if news := missing & {at for it in documents for at in paths_in(KINDS[it["Kind"]], it, it["Kind"])}:
            copy, refusals = applied(empty, through_folder(documents, tmp_path / str(number)))
            assert not refusals
            assert compiled(copy) == compiled(state)
            assert run_steps(collect_entries(copy, lambda _: True)) == documents
        if not (missing := missing - news):
            break
    assert not missing, f"never generated, or never exported: {' '.join(sorted(it for it in missing))}"


def test_kinds_that_an_export_leaves_out_affect_no_proxy():
    assert not any(it.proxies for kind in KINDS.values() if kind.IS_TASK for it in declared_effects(kind))
