"""`weft join-token` and what `weft operator` and `weft members` say of agents, against a running registry."""

import asyncio
import json

import pytest

from registry.identity.join_text import JoinText
from tests.support.control_plane.enrolment import joined
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.dev import Dev, running_dev
from weft_cli.program import run


@pytest.fixture(scope="module")
def dev():  # type: ignore[no-untyped-def]
    with running_dev("--node-name", "n1") as found:
        yield found


def said(capsys: pytest.CaptureFixture[str], dev: Dev, *arguments: str) -> tuple[str, str]:
    """What a command that must succeed prints: for programs, and for people."""
    assert run([*arguments, "--http-addr", dev.http]) == 0
    found = capsys.readouterr()
    return found.out, found.err


def test_a_token_is_made_listed_and_revoked(dev: Dev, capsys: pytest.CaptureFixture[str]) -> None:
    out, err = said(capsys, dev, "join-token", "create", "--node", "vm-1", "--ttl", "10m")
    text = JoinText.parse(out)  # alone on stdout: it is meant for a file
    assert text.id in err
    assert text.secret not in err
    out, _ = said(capsys, dev, "join-token", "list")
    assert text.id in out
    assert "node vm-1" in out
    assert text.secret not in out
    said(capsys, dev, "join-token", "delete", text.id)
    assert text.id not in said(capsys, dev, "join-token", "list")[0]


async def test_agent_is_removed_by_its_host_name(tmp_path, capsys):
    async with running_registry() as client:
        await joined(client, tmp_path, "VM2.corp")
        assert (
            await asyncio.to_thread(
                run, ["operator", "remove-agent", "VM2.corp", "--http-addr", client.url("")]
            )
            == 0
        )
        assert "Removed: vm2-corp\n" in capsys.readouterr().out
        assert await client.get("/v1/operator/agents") == []


def test_removing_unknown_token_or_agent_fails(dev: Dev, capsys: pytest.CaptureFixture[str]) -> None:
    for command, told in (
        (("join-token", "delete", "0123456789abcdef"), "there was no join token 0123456789abcdef"),
        (("operator", "remove-agent", "vm-9"), "no agent had joined as vm-9"),
    ):
        assert run([*command, "--http-addr", dev.http]) == 1
        found = capsys.readouterr()
        assert (found.out, told in found.err) == ("", True), found.err


def test_create_and_list_support_json_format(dev: Dev, capsys: pytest.CaptureFixture[str]) -> None:
    out, err = said(capsys, dev, "join-token", "create", "--node-prefix", "web-", "--format", "json")
    made = json.loads(out)
    assert (made["NodePrefix"], made["Node"], err) == ("web-", "", "")
    rows = json.loads(said(capsys, dev, "join-token", "list", "--format", "json")[0])
    assert [row["NodePrefix"] for row in rows if row["ID"] == made["ID"]] == ["web-"]


@pytest.mark.parametrize("flags", [[], ["--node", "a", "--node-prefix", "b"]])
def test_create_needs_exactly_one_of_node_and_node_prefix(
    dev: Dev, capsys: pytest.CaptureFixture[str], flags: list[str]
) -> None:
    assert run(["join-token", "create", *flags, "--http-addr", dev.http]) == 2
    assert "one of --node and --node-prefix" in capsys.readouterr().err


def test_invalid_node_name_is_rejected(dev: Dev, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["join-token", "create", "--node", "a/b", "--http-addr", dev.http]) == 1
    assert "use 1 to 128 letters" in capsys.readouterr().err


def test_agents_are_listed(dev: Dev, capsys: pytest.CaptureFixture[str]) -> None:
    assert said(capsys, dev, "operator", "agents") == ("", "no agent has joined\n")
    assert "server" in said(capsys, dev, "members")[0]
