"""A command that meets a server which is too old for it fails, and names the way to upgrade."""

import pytest

from weft.protocol.releases import PREVIOUS_RELEASE
from weft_cli.program import run

WAY = f"upgrade the servers, and any agent between (to {PREVIOUS_RELEASE} first, if they are older)"


def members(version):
    return [{"Name": "s1", "Tags": {"role": "consul", "build": version}}]


@pytest.mark.parametrize(
    "line",
    [
        "acl token list --subject ann",
        "acl token delete --subject ann",
        "login --method corp",
        "operator rotate-key",
        "peering invite west",
        "peering delete west",
    ],
)
def test_missing_endpoint_ends_the_command(fake, capsys, line):
    fake.answers(b"Invalid URL path: not a recognized HTTP API endpoint", status=404)
    assert run(line.split()) == 1
    assert WAY in capsys.readouterr().err


@pytest.mark.parametrize("line", ["graph --at -5m", "top --at -5m", "intention learn --methods"])
def test_ignored_flag_ends_the_command(fake, capsys, line):
    fake.answers({})
    assert run([*line.split(), "--format", "json"]) == 1
    assert WAY in capsys.readouterr().err


def test_missing_field_is_blamed_on_a_server_that_is_too_old(fake, capsys):
    fake.answers({})
    fake.answers(members("0.4.0"), "/v1/agent/members")
    assert run(["top", "--once"]) == 1
    assert WAY in capsys.readouterr().err


def test_missing_field_is_a_bug_beside_the_previous_release(fake):
    fake.answers({})
    fake.answers(members(f"{PREVIOUS_RELEASE}.dev0"), "/v1/agent/members")
    with pytest.raises(KeyError):
        run(["top", "--once"])
