"""Each kind in the table of checks is read, probed, restricted and shown."""

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.catalog.render import render_catalog_check
from registry.catalog.state import State
from registry.catalog.tables.checks import Check, CheckDefinition
from registry.local_services.address_change import readdress_check
from registry.local_services.probes import PROBES
from registry.local_services.registrar import Registrar
from weft.answers.catalog import Probe
from weft.protocol.check_kinds import DIALLED, PROBED, Target


def check_of(kind, host):
    target = f"http://{host}:80" if kind.target is Target.URL else f"{host}:80"
    return Check("vm", "alive", "alive", definition=CheckDefinition().with_targets({kind: target}))


@pytest.mark.parametrize("kind", PROBED, ids=lambda kind: kind.name)
def test_kind_has_a_probe_and_is_shown_under_its_documented_key(kind):
    check = check_of(kind, "10.0.0.1")
    shown = render_catalog_check(check, State())
    assert (shown["Type"], shown["Definition"]) == (kind.name, {kind.key: check.definition.target(kind)})
    assert kind.name in (*PROBES, "http")
    assert kind.key in Probe.__annotations__


@pytest.mark.parametrize("kind", DIALLED, ids=lambda kind: kind.name)
def test_kind_that_dials_is_restricted_and_follows_its_machine(kind):
    check = check_of(kind, "10.0.0.1")
    (restricted,) = Registrar(UNRESTRICTED, is_from_here=False).restrict([check], [], State())
    assert restricted.from_elsewhere
    assert readdress_check(check, None, "10.0.0.1", "10.0.0.2") == check_of(kind, "10.0.0.2")
