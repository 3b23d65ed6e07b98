"""A decision follows the code of a message, whatever its text."""

import asyncio
import io
import json
import time
from collections.abc import Callable
from contextlib import closing, redirect_stderr, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import AsyncMock, Mock

import grpc
import pytest

from registry.agent.sync.exchange import ServerRequest
from registry.agent.sync.server_client import ServerClient, Trust
from registry.catalog.render import render_check
from registry.catalog.tables.checks import Check
from registry.mesh.absence import is_due_to_absence
from registry.peering import token as peering_token
from sidecar.h2.block import NO_EXTRA, Block
from sidecar.h2.fields import response_head
from sidecar.policy.local_replies import LOCAL_REPLIES
from sidecar.proxy.peer_replies import own_reply_reason
from tests.support.sources import PROJECT
from tests.weft_cli.fake_api import FakeRegistry
from tests.weft_doctor.findings import HERE
from weft.api_client.client import ApiClient, ApiError
from weft.kernel import codes
from weft.kernel.codes import UNCODED, Code, Coded
from weft.kernel.files import write_private
from weft.mesh_client import session
from weft.mesh_client.errors import CredentialSuspended
from weft.mesh_client.server_list import ServerList
from weft.protocol import check_outputs
from weft.protocol.warning_header import WARNINGS
from weft.telemetry import journal
from weft_cli.client.conditional import repeat_if_changed
from weft_cli.commands import acl_revoke, drain, rotate
from weft_cli.program import run
from weft_cli.units import state as unit_state
from weft_doctor import checks as doctor_checks
from weft_doctor.machine import Machine
from weft_doctor.units import check_failing
from weft_instance.supervisor import own_sidecar
from weft_instance.supervisor.instance import is_supervised

OTHER_WORDS = "quite other words"
IN_THE_BROWSER = {Code.ACL_DISABLED, Code.NEEDS_OVERRIDE}  # tests/ui/test_codes.py


class Message(NamedTuple):
    """What another process says, and the means to say it."""

    text: str
    coded: Coded
    patch: pytest.MonkeyPatch
    registry: FakeRegistry

    def as_http_error(self, status: int, registry: FakeRegistry | None = None) -> ApiClient:
        registry = registry or self.registry
        registry.answers(self.text.encode(), status=status, headers=self.coded.headers())
        return ApiClient(registry.address, "a-token")

    def as_check(self, **fields: str) -> dict[str, Any]:
        coded = {"Code": self.coded.code, "Facts": dict(self.coded.facts)}
        named = {"Node": "vm1", "Name": "Application", "ServiceID": "web-1", "ServiceName": "web"}
        return named | {"Type": "ttl", "Output": self.text} | coded | fields


Decision = Callable[[Message], bool]


def command_says(status: int, line: str, words: str) -> Decision:
    def decide(message: Message) -> bool:
        message.as_http_error(status)
        with redirect_stderr(io.StringIO()) as said:
            run([*line.split(), "--http-addr", message.registry.address, "--token", "a-token"])
        return words in said.getvalue()

    return decide


def command_succeeds(status: int, line: str) -> Decision:
    return lambda message: not command_says(status, line, "weft: ")(message)


def registration_fails(message: Message) -> bool:
    message.registry.answers(b"", headers=message.coded.headers() | {WARNINGS: json.dumps([message.text])})
    return run(["services", "register", "--name=web", "--http-addr", message.registry.address]) == 1


def is_shown_whole(message: Message) -> bool:
    with_list = message._replace(text=f"{message.text}{'; a widening' * 100}; the last")
    return command_says(400, "members", "the last")(with_list)


def asks_for_a_peer_name(message: Message) -> bool:
    Path("token").write_text("a token")
    remote = SimpleNamespace(remote=SimpleNamespace(datacenter="dc1"))
    message.patch.setattr(peering_token, "parse_token", lambda _: remote)
    return command_says(400, "peering accept token", "with --name")(message)


def plan_says(status: int, words: str) -> Decision:
    def decide(message: Message) -> bool:
        Path("mesh").mkdir()
        Path("mesh/web.json").write_text('{"Kind": "service-defaults", "Name": "web"}')
        return command_says(status, "plan mesh", words)(message)

    return decide


def revocation_goes_on(message: Message) -> bool:
    with suppress(ApiError):
        with acl_revoke._unless_gone():
            message.as_http_error(404).call("DELETE", "/v1/acl/token/a")
        return True
    return False


def command_reads_again(message: Message) -> bool:
    api = message.as_http_error(409)
    with suppress(ApiError):
        repeat_if_changed(lambda: api.call("PUT", "/v1/mesh/canary/rollback/web"))
    return len(message.registry.asked) > 1


def rotation_starts_anew(message: Message) -> bool:
    write_private(Path("pending"), b"the-revoked-token")
    with suppress(ApiError):
        return rotate._resume_rotation(message.as_http_error(400), Path("pending")) is None
    return False


def agent_tries_another_server(message: Message) -> bool:
    async def write(*servers: FakeRegistry) -> None:
        addresses = tuple(f"http://{it.address}" for it in servers)
        client = ServerClient(
            ServerList(addresses, lambda: 0.5, time.monotonic()), Trust(None, ""), time.monotonic
        )
        try:
            (await client.send(ServerRequest("PUT", "/v1/kv/a", {}))).close()
        finally:
            await client.close()

    with closing(FakeRegistry()) as second:
        for it in (servers := (message.registry, second)):
            message.as_http_error(500, it)
        asyncio.run(write(*servers))
    return all("PUT /v1/kv/a" in it.asked for it in servers)


def drain_counts_five(message: Message) -> bool:
    row = message.as_check(Type="maintenance")
    message.registry.answers({"_service_maintenance:web-1": row}, "/v1/agent/checks")
    message.registry.answers([row])
    return drain._fetch_progress(ApiClient(message.registry.address), "web-1", False) == (5, 7)


def supervisor_counts_as_gone(message: Message) -> bool:
    message.registry.answers({"service:web-1": message.as_check()})
    return not is_supervised(ApiClient(message.registry.address), "web-1")


def doctor_blames_the_supervisor(message: Message) -> bool:
    row = message.as_check(CheckID="service:web-1", Status="critical")
    return "weft doctor" in str(doctor_checks._critical_check_finding(row, HERE).remedy)


def doctor_names_the_addresses(message: Message) -> bool:
    return any("0.0.0.0:80, [::]:80" in it.text for it in doctor_checks.check_exposed([message.as_check()]))


def watched_sidecar(message: Message) -> own_sidecar.OwnSidecar:
    """Returns the sidecar after the supervisor has read its `/ready` once."""
    page = {"reason": message.text, "registry_connected": False, "code": message.coded.code}
    message.patch.setattr(own_sidecar, "next_tick", AsyncMock(side_effect=[None, EOFError]))
    message.patch.setattr(own_sidecar, "RECONNECT_TIMEOUT_S", -1)
    sidecar = own_sidecar.OwnSidecar(Mock())
    sidecar.on_serving("")
    sidecar.readiness = lambda: page
    sidecar.cut = Mock()
    with suppress(EOFError):
        asyncio.run(sidecar.watch_connection(Mock(detect_outage=lambda: None), AsyncMock(), Mock()))
    return sidecar


def sidecar_waits_for_its_agent(message: Message) -> bool:
    trailers = grpc.aio.Metadata((codes.METADATA_KEY, message.coded.code))
    error = grpc.aio.AioRpcError(grpc.StatusCode.UNAUTHENTICATED, grpc.aio.Metadata(), trailers, message.text)
    return isinstance(session._from_rpc_error(error, "s1:8502"), CredentialSuspended)


def advice_for(unit: str, message: Message, earlier: str = "") -> str:
    """Returns doctor's commands for a unit that has exited with the message."""
    with redirect_stderr(io.StringIO()) as written:
        message.patch.setattr(journal, "is_journal", lambda _: True)
        journal.record_exit(message.coded)
    lines = [*earlier.splitlines(), f"weft: {message.text}", written.getvalue().removeprefix("<7>")]
    shown = {
        "systemctl": "LoadState=loaded\nUnitFileState=enabled\nActiveState=failed\nSubState=\nInvocationID=a",
        "journalctl": "\n".join(json.dumps({"MESSAGE": it, "INVOCATION_ID": "a"}) for it in lines),
    }
    message.patch.setattr(unit_state, "_command_output", lambda program, *_: shown[program])
    (found,) = check_failing(Machine("vm9", {unit: unit_state.state_of(unit)}), [unit], HERE)
    return "\n".join(it.command for it in found.remedy)


def doctor_advises(unit: str, command: str) -> Decision:
    return lambda message: command in advice_for(unit, message)


def case(code: Code, usual_text: str, decide: Decision, **facts: object) -> Any:
    return pytest.param(Coded(code, facts), usual_text, decide, id=code.value)


DENIAL = "Permission denied: token with AccessorID 'a' lacks permission 'service:write' on \"web\""
CASES = [
    case(Code.CHANGED, "somebody has changed the canary meanwhile", command_reads_again),
    case(Code.CUT_OFF, "No cluster leader: until a leader is elected, this", agent_tries_another_server),
    case(Code.DISK_FULL, "the disk with the data directory is full; free up", agent_tries_another_server),
    case(Code.DISK_FULL, "the audit log cannot be written (too slow), so", agent_tries_another_server),
    case(Code.INVALID_PEER_NAME, "PeerName 'dc1' is this cluster's datacenter", asks_for_a_peer_name),
    case(Code.NO_LEADER, "No cluster leader", agent_tries_another_server),
    case(Code.NO_LEADER, "No cluster leader", command_says(500, "snapshot save a.snap", "add --stale")),
    case(Code.NOT_FOUND, "Cannot find token to delete", revocation_goes_on),
    case(Code.NOT_ACCEPTED, "nothing was written: this would widen", is_shown_whole),
    case(Code.NOT_FOUND, 'Peering not found for "a"', command_says(404, "peering status a", "no peering a")),
    case(Code.NOT_SAVED, "the change is in force but not saved yet", registration_fails),
    case(Code.PERMISSION_DENIED, DENIAL, plan_says(403, "mesh/web.json"), name="web"),
    case(Code.RESTORE_REFUSED, "nothing was restored: the snapshot would widen", is_shown_whole),
    case(Code.TOKEN_REVOKED, "this management token was revoked, and stays so; make", rotation_starts_anew),
    case(Code.TOKEN_UNKNOWN, "ACL not found", command_succeeds(403, "logout")),
    case(
        Code.UNKNOWN_ENDPOINT,
        "Invalid URL path: not a recognized HTTP API endpoint\n",
        command_says(404, "members", "upgrade the servers"),
    ),
    case(Code.UNKNOWN_KIND, "invalid config entry kind: mesh", command_succeeds(400, "config list")),
    case(Code.UNKNOWN_KIND, "Kind: 'mesh' is not supported yet", command_succeeds(400, "config list")),
    case(Code.AGENT_AWAY, "TTL expired while the agent was away", supervisor_counts_as_gone),
    case(
        Code.DRAINING,
        "2 requests open, 7 begun since, 3 connections in use",
        drain_counts_five,
        requests=2,
        begun=7,
        connections=3,
    ),
    case(
        Code.EXPOSED,
        "it listens; reachable past the mesh at 0.0.0.0:80, [::]:80",
        doctor_names_the_addresses,
        addresses=["0.0.0.0:80", "[::]:80"],
    ),
    case(Code.TTL_EXPIRED, "TTL expired", supervisor_counts_as_gone),
    case(Code.TTL_EXPIRED, "TTL expired", doctor_blames_the_supervisor),
    case(Code.APP_FROZEN, "the application does not respond", lambda it: watched_sidecar(it).is_app_frozen),
    case(Code.CERTIFICATE_EXPIRED, "certificate expired", lambda it: watched_sidecar(it).cut.called),
    case(
        Code.CREDENTIAL_SUSPENDED,
        "the instance was deregistered in the catalog, and its agent may register it again",
        sidecar_waits_for_its_agent,
    ),
    case(
        Code.FILE_EXPOSED,
        "token file /srv/a: others may read it (mode 0644); run: chmod 600 /srv/a",
        doctor_advises("weft-agent", "chmod 600 /srv/a"),
        path="/srv/a",
    ),
    case(Code.INVALID_FLAG, "Invalid value for '--workers'", doctor_advises("weft-service@web", "web.env")),
    case(Code.JOIN_TOKEN_NEEDED, "s1 refuses: it has expired", doctor_advises("weft-agent", "--token-file")),
    case(Code.MEMBERSHIP_DAMAGED, "/a/membership.json: is damaged", doctor_advises("weft-agent", ".aside")),
    case(
        Code.OUTSIDE_CLUSTER, "this server was removed from its cluster", doctor_advises("weft-server", "mv ")
    ),
    case(
        Code.PORT_TAKEN,
        "HTTP cannot listen on 127.0.0.1:8500 (Address already in use): choose another port",
        doctor_advises("weft-agent", "sport = :8500"),
        port=8500,
    ),
    case(
        Code.RESTORED_BESIDE_CLUSTER,
        "this server has restored a backup, but its old cluster a still runs",
        lambda it: not advice_for("weft-server", it),
    ),
    case(
        Code.SERVER_TOKEN_NEEDED,
        "create another token with: weft join-token create --server",
        doctor_advises("weft-server", "create --server"),
    ),
    case(
        Code.UNKNOWN_SETTING,
        "/etc/weft/server.toml: there is no setting 'bnd'; is it bind?",
        doctor_advises("weft-server", "bnd( *=)/\\1bind\\2/' /etc/weft/server.toml"),
        path="/etc/weft/server.toml",
        key="bnd",
        closest="bind",
    ),
    case(Code.WRONG_NODE_NAME, "/a: is of node vm1, not of vm9", doctor_advises("weft-agent", "--node-name")),
]


@pytest.fixture
def say(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    with closing(FakeRegistry()) as registry:
        yield lambda text, coded: Message(text, coded, monkeypatch, registry)


def test_every_code_has_a_case():
    assert {it.values[0].code for it in CASES} == set(Code) - {Code.OTHER} - IN_THE_BROWSER


@pytest.mark.parametrize(("coded", "usual_text", "decide"), CASES)
class TestDecision:
    def test_follows_the_code_under_other_words(self, say, coded, usual_text, decide):
        assert decide(say(OTHER_WORDS, coded))

    def test_ignores_the_words_under_another_code(self, say, coded, usual_text, decide):
        assert not decide(say(usual_text, UNCODED))


def test_outputs_of_checks_get_their_codes():
    def answer(output: str, code: Code = Code.OTHER) -> tuple[object, object, bool]:
        row = Check(
            "vm1", "a", "a", output=output, type="ttl", code=check_outputs.code_to_store(output, code)
        )
        return render_check(row).get("Code"), render_check(row).get("Facts"), is_due_to_absence(row)

    assert answer("silence", Code.TTL_EXPIRED) == ("ttl_expired", {}, False)
    assert answer("silence", Code.AGENT_AWAY) == ("agent_away", {}, True)
    assert answer(check_outputs.with_exposure("", ["a:1", "b:2"]))[:2] == (
        "exposed",
        {"addresses": ["a:1", "b:2"]},
    )
    assert answer(check_outputs.drain_progress(2, 7, 0))[:2] == ("draining", {"requests": 2, "begun": 7})
    assert answer(check_outputs.drain_progress(0, 0, 3))[1]["connections"] == 3
    assert answer("2 requests open") == answer("") == (None, None, False)


@pytest.mark.parametrize(
    ("output", "coded"),
    [
        ("TTL expired (last output before timeout follows): ok", Coded(Code.TTL_EXPIRED)),
        ("TTL expired while the agent was away", Coded(Code.AGENT_AWAY)),
        ("2 requests open, 7 begun since", Coded(Code.DRAINING, {"requests": 2, "begun": 7})),
        (
            "2 requests open, 7 begun since, 3 connections in use",
            Coded(Code.DRAINING, {"requests": 2, "begun": 7, "connections": 3}),
        ),
        ("up; reachable past the mesh at a:1, b:2", Coded(Code.EXPOSED, {"addresses": ["a:1", "b:2"]})),
    ],
)
def test_output_that_a_release_has_stored_without_a_code_keeps_its_meaning(output, coded):
    assert check_outputs.code_of_output(output) == coded


def test_output_of_a_foreign_program_gets_no_code():
    assert "Code" not in render_check(Check("vm1", "a", "a", output="TTL expired", type="http"))


@pytest.mark.parametrize("reply", LOCAL_REPLIES.values(), ids=lambda it: it.reason)
def test_sidecar_knows_a_peers_grpc_error_by_its_reason(reply):
    status = (b":status", b"200"), (b"grpc-status", b"%d" % reply.grpc_status)
    fields = (*status, (b"grpc-message", OTHER_WORDS.encode()), (b"x-weft-reason", reply.reason.encode()))
    assert own_reply_reason(Block(response_head(fields), NO_EXTRA)) == reply.reason


@pytest.mark.parametrize("facts", ["[1]", "{", "[" * 5000], ids=["list", "broken", "deep"])
def test_unknown_code_and_unreadable_facts_are_ignored(facts):
    assert codes.from_headers({codes.HEADER: "of_next_year"}) == UNCODED
    assert codes.from_headers({codes.HEADER: "not_found", codes.FACTS_HEADER: facts}) == Coded(Code.NOT_FOUND)


@pytest.mark.parametrize(
    "coded",
    [
        Coded(Code.FILE_EXPOSED),
        Coded(Code.PORT_TAKEN, {"port": "1'; reboot; '"}),
        Coded(Code.UNKNOWN_SETTING, {"path": "/etc/passwd", "key": "a", "closest": "b"}),
    ],
)
def test_doctor_advises_nothing_from_facts_that_weft_would_not_write(say, coded):
    assert advice_for("weft-service@web", say(OTHER_WORDS, coded)) == "systemctl restart weft-service@web"


def test_reference_lists_the_codes_that_the_api_sends():
    page = (
        (PROJECT / "docs/reference/http-api.md")
        .read_text()
        .partition("\n## Codes\n")[2]
        .partition("\n## ")[0]
    )
    listed = {line.split("`")[1] for line in page.splitlines() if line.startswith("| `")}
    of_the_api = list(Code)[: list(Code).index(Code.APP_FROZEN)]
    assert listed == set(of_the_api)


@pytest.mark.parametrize(
    ("line", "coded"),
    [
        (
            "server --config-file a.toml",
            Coded(Code.UNKNOWN_SETTING, {"path": "a.toml", "key": "bnd", "closest": "bind"}),
        ),
        ("members --token-file open", Coded(Code.FILE_EXPOSED, {"path": "open"})),
        ("agent --server s1 --data-dir data --join-token-file missing", Coded(Code.JOIN_TOKEN_NEEDED)),
        ("sidecar --workers many", Coded(Code.INVALID_FLAG)),
        ("no-such-command", UNCODED),
    ],
)
def test_exit_writes_its_code_to_the_journal(monkeypatch, tmp_path, capsys, line, coded):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(journal, "is_journal", lambda _: True)
    Path("a.toml").write_text('bnd = "10.0.0.1"')
    Path("open").write_text("a-token")
    Path("open").chmod(0o644)
    assert run(line.split()) == 2
    lines = capsys.readouterr().err.splitlines()
    assert unit_state._last_error({"MESSAGE": it[3:]} for it in lines)[1] == coded
