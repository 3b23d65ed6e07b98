"""`weft acl token delete` ends no instance unless it is told to, with servers of this release or the last."""

import pytest

from tests.weft_cli.commands.auth_method import MANAGEMENT, guarded
from weft_cli.program import run

__all__ = ["guarded"]


@pytest.fixture
def weft(guarded, capsys, monkeypatch):
    monkeypatch.setenv("WEFT_HTTP_ADDR", guarded.http)
    monkeypatch.setenv("WEFT_HTTP_TOKEN", MANAGEMENT)

    def call(line, code=0):
        assert run(line.split()) == code, capsys.readouterr()
        return "".join(capsys.readouterr())

    return call


@pytest.fixture
def team(guarded, request):
    """The accessor of a token, and the name of the service that it has registered."""
    name = f"s{abs(hash(request.node.name))}"
    made = guarded.ok(
        "PUT", f"/v1/acl/token?token={MANAGEMENT}", {"ServiceIdentities": [{"ServiceName": name}]}
    )
    guarded.ok("PUT", f"/v1/agent/service/register?credential&token={made['SecretID']}", {"Name": name})
    return made["AccessorID"], name


def is_registered(guarded, name):
    return bool(guarded.ok("GET", f"/v1/catalog/service/{name}?token={MANAGEMENT}"))


def test_token_in_use_stays_and_its_instances_are_named(guarded, weft, team):
    accessor, name = team
    (line,) = weft(f"acl token delete {accessor}", 1).splitlines()
    assert all(word in line for word in (f"dc1/n1/{name}", "--revoke-credentials", "--keep-credentials"))
    assert accessor in weft("acl token list") and is_registered(guarded, name)


@pytest.mark.parametrize("words", ["acl token delete --revoke-credentials", "consul acl token delete -id"])
def test_revocation_ends_the_instance(guarded, weft, team, words):
    accessor, name = team
    assert f"Revoked:\n  dc1/n1/{name}\n" in weft(f"{words} {accessor}")
    assert accessor not in weft("acl token list") and not is_registered(guarded, name)


def test_kept_instance_can_be_revoked_later_but_not_by_accident(guarded, weft, team):
    accessor, name = team
    assert "leave out" in weft(f"acl token delete {accessor} --keep-credentials --everything", 2)
    assert f"dc1/n1/{name}" in weft(f"acl token delete {accessor} --keep-credentials")
    assert f"dc1/n1/{name}" in weft(f"acl token delete {accessor}", 1)
    assert is_registered(guarded, name)
    weft(f"acl token delete {accessor} --revoke-credentials")
    assert not is_registered(guarded, name)


def test_instance_of_a_listed_service_is_no_obstacle_and_goes_on(guarded, weft, team):
    accessor, name = team
    guarded.ok("PUT", f"/v1/operator/machine/n1?token={MANAGEMENT}", {"Add": [name]})
    said = weft(f"acl token delete {accessor}")
    assert f"go on:\n  dc1/n1/{name}\n" in said and "weft enable" in said
    assert is_registered(guarded, name)


def test_everything_names_the_instance_that_belongs_to_its_machine(guarded, weft, team):
    accessor, name = team
    guarded.ok("PUT", f"/v1/operator/machine/n1?token={MANAGEMENT}", {"Add": [name]})
    said = weft(f"acl token delete {accessor} --everything", 1)
    assert f"[made] dc1: the instance dc1/n1/{name}" in said
