"""Each field says what it affects."""

from dataclasses import dataclass
from typing import Annotated

import pytest

from registry.config_entries.affects import AT_SIDECAR, Calls, Proxies
from registry.config_entries.entry import Entry
from registry.config_entries.fields import flag, nested
from registry.config_entries.kinds import KINDS, entry_from_json
from registry.config_entries.schema import fields_of
from registry.config_entries.settings import changed_settings, declared_effects


def silent_fields(kind):
    for spec in (it.spec for it in fields_of(kind).values() if it.spec.is_supported and not it.spec.affects):
        yield from (f"{spec.name}.{it}" for it in silent_fields(spec.inner)) if spec.inner else [spec.name]


@pytest.mark.parametrize("kind", KINDS)
def test_every_field_says_what_it_affects(kind):
    assert not list(silent_fields(KINDS[kind])), "annotate these; see registry/config_entries/affects.py"
    for it in declared_effects(KINDS[kind]):
        assert (it.proxies is Proxies.NONE) == (it.calls is Calls.NONE)
        assert not it.proxies & it.refused_by


def test_field_is_silent_unless_it_or_an_object_around_it_speaks():
    @dataclass(frozen=True)
    class Part:
        on: bool = flag("On", "")

    @dataclass(frozen=True, kw_only=True)
    class Kind(Entry):
        plain: bool = flag("Plain", "")
        silent: Part | None = nested("Silent", Part, "")
        speaking: Annotated[Part | None, AT_SIDECAR] = nested("Speaking", Part, "")

    assert list(silent_fields(Kind)) == ["Plain", "Silent.On"]


def test_changed_settings_are_the_fields_that_differ_and_speak():
    old, new = (
        entry_from_json({"Kind": "service-defaults", "Name": "a", "Protocol": "http", "Ports": ports})
        for ports in ([{"Name": "a"}], [{"Name": "a"}, {"Name": "b", "ProxyProtocol": "v1"}])
    )
    assert [it.path for it in changed_settings(old, new)] == ["Ports", "Ports[1].ProxyProtocol"]
    assert [it.path for it in changed_settings(old, None)] == ["Kind", "Name", "Protocol", "Ports"]
