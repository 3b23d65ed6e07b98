"""`weft acl token delete --everything`, and what other commands say of the access that survives them."""

import asyncio
import json
import sys
from dataclasses import replace

import click
import pytest

from registry.catalog.tables.credentials import CREDENTIALS
from registry.catalog.tables.makers import MAKERS
from registry.catalog.tables.peer_health import health_of
from registry.catalog.tables.peerings import established_peer
from registry.catalog.tables.sessions import SESSIONS
from registry.identity import login_rules
from tests.registry.peering.shared_roles import ACCEPT, acl, login_at, refusal, save, state, writes
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.peering import accept, imported, invite, join
from tests.support.identity.tokens import public_pem, token
from tests.support.processes import free_port
from tests.support.refusals import id_in
from tests.support.waiting import until
from weft.api_client import cluster_store
from weft.api_client.client import ApiClient
from weft_cli.client import shared_roles
from weft_cli.program import run

pytestmark = pytest.mark.system

RULES = " ".join(f'{it}_prefix "" {{ policy = "write" }}' for it in ("service", "node", "session", "key"))
INSTANCE = {"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "web", "Port": 80}}


@pytest.fixture
async def ada(pair, monkeypatch, tmp_path):
    """Her login has a credential and a session in both clusters."""
    monkeypatch.setenv("WEFT_LOGIN_FILE", str(tmp_path / "login.json"))
    sides = {"east": pair.home, "west": pair.peer}
    cluster_store.write(
        {name: cluster_store.Cluster(f"http://{it.client.registry.http}") for name, it in sides.items()}
    )
    await set_rules(pair.home, "ops", RULES)
    await set_rules(pair.peer, "ceiling", RULES)
    row = await login_at(pair, TokenLocality="global")
    for api in sides.values():
        await api.told("PUT", "/v1/catalog/register?credential", INSTANCE, row["SecretID"])
        await open_session(api, row["SecretID"])
    return row


@pytest.fixture
def revoke(command_output):
    """Returns what was ended by cluster, and the survivors as `kind cluster` with their texts.

    A busy machine may interrupt the link, so `cut-off` counts only on request.
    """

    async def command(line, code, ignored="cut-off"):
        command_output.readouterr()
        words = [
            "acl",
            "token",
            "delete",
            "--everything",
            *line.split(),
            "--token",
            MANAGEMENT,
            "--format",
            "json",
        ]
        words += ["--accept", ignored]
        assert await asyncio.to_thread(run, words) == code, command_output.readouterr()
        shown = json.loads(command_output.readouterr().out)
        assert shown["Complete"] == (code == 0)
        left = {}
        for it in shown["Survivors"]:
            key = f"{it['Kind']} {it['Cluster']}"
            if it["Kind"] != ignored:
                left[key] = left.get(key, "") + it["Text"]
        return {it["Cluster"]: it for it in shown["Clusters"]}, left

    return command


async def set_rules(api, name, rules):
    await acl(api, f"policy/{(await acl(api, f'policy/name/{name}', method='GET'))['ID']}", {"Rules": rules})


async def open_session(api, secret=MANAGEMENT):
    return (await api.told("PUT", "/v1/session/create", {"Node": "n", "Checks": []}, secret))["ID"]


async def test_one_command_ends_tokens_credentials_and_sessions_in_all_clusters(
    pair, ada, revoke, monkeypatch
):
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 30)
    bob, other_session = await pair.token("ops"), await open_session(pair.peer)
    answers, call = [], ApiClient.call
    monkeypatch.setattr(
        ApiClient, "call", lambda *it, **more: answers.append(call(*it, **more)) or answers[-1]
    )
    ended, left = await revoke("--subject ada --cluster west,east", 0)
    assert list(left) == ["login east"]
    assert [(it["Deleted"], it["Blocked"]) for it in ended.values()] == [([], []), ([ada["AccessorID"]], [])]
    for api in pair.home, pair.peer:
        assert [await writes(api, it) for it in (ada, bob)] == [False, True]
        assert not state(api)[CREDENTIALS]
    assert [[it.id for it in state(api)[SESSIONS].values()] for api in (pair.home, pair.peer)] == [
        [],
        [other_session],
    ]
    assert "SecretID" not in str(answers)

    line = "--subject ada --cluster east,west --accept login"
    assert "unmatched east, west" in (await revoke(line, 1))[1]
    await login_at(pair)
    await revoke(line, 0)


async def test_one_cluster_is_not_reported_as_the_whole(pair, ada, revoke):
    clusters = cluster_store.read() | {"north": cluster_store.Cluster(f"http://127.0.0.1:{free_port()}")}
    cluster_store.write(clusters)
    _, left = await revoke("--subject ada --cluster east --accept login", 1)
    assert set(left) == {"login east", "unasked west", "unasked north"}
    assert "shares or shared roles" in left["unasked west"]
    ended, left = await revoke("--subject ada --cluster north,east,west --accept login --accept unasked", 1)
    assert set(left) == {"login east", "failed north"}
    assert ended["west"]["Credentials"] == ["dc1/n/web"]


async def named_login(api, monkeypatch, subject, name):
    """Logs in with a name, as a sign-in at an OIDC provider does."""
    if not await acl(api, "auth-methods", method="GET"):
        config = {
            "BoundAudiences": ["*"],
            "JWTValidationPubKeys": [public_pem("p256")],
            "JWTSupportedAlgs": ["ES256"],
        }
        await acl(api, "auth-method", {"Name": "corp", "Type": "jwt", "Config": config})
        await acl(api, "binding-rule", {"AuthMethod": "corp", "BindType": "service", "BindName": "web"})
    bearer = token({"iss": "entra", "sub": subject, "iat": state(api).time_ms // 1000})
    map_claims = login_rules.map_claims
    with monkeypatch.context() as patch:
        patch.setattr(login_rules, "map_claims", lambda *it: replace(map_claims(*it), name=name))
        await acl(api, "login", {"AuthMethod": "corp", "BearerToken": bearer}, "POST")


async def test_login_with_her_name_and_another_subject_fails_the_command(pair, ada, revoke, monkeypatch):
    await named_login(pair.peer, monkeypatch, "id-1", "eve@example.com")
    await named_login(pair.home, monkeypatch, "id-2", "Eve@example.com")
    await named_login(pair.home, monkeypatch, "id-3", "bob@example.com")
    rest = "--cluster east,west --accept login"
    assert "namesake east" in (await revoke(f"--subject eve@example.com {rest} --accept unmatched", 1))[1]
    ended, left = await revoke(f"--subject id-1 {rest}", 1)
    assert [it["Matched"] for it in ended.values()] == [False, True]
    assert left["namesake east"].endswith("--subject id-2 --issuer entra") and "id-3" not in str(left)
    await revoke(f"--subject id-2 --issuer entra {rest}", 0)


async def test_success_names_the_cluster_where_nothing_matched(pair, ada, monkeypatch, command_output):
    await named_login(pair.peer, monkeypatch, "eve", "")
    words = "acl token delete --subject eve --everything --cluster east,west --accept login --accept cut-off"
    assert await asyncio.to_thread(run, [*words.split(), "--token", MANAGEMENT]) == 0
    said = command_output.readouterr().out
    assert "east: nothing matched eve" in said
    assert said.endswith("sessions of eve in west. Nothing of eve was found in east.\n")


async def test_peer_that_is_cut_off_blocks_the_token(pair, ada, revoke, monkeypatch):
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 0.05)
    pair.cable.plug(None)
    await until(lambda: not health_of(state(pair.home), "west").is_live)
    ended, left = await revoke("--subject ada --cluster east,west", 1, ignored="login")
    assert "cut-off west" in left
    assert ended["west"]["Blocked"] == [f"{ada['AccessorID']}@east"]
    assert "blocked" in await refusal(pair.peer, ada)
    assert not (state(pair.peer)[CREDENTIALS] or state(pair.peer)[SESSIONS])


async def test_session_that_cannot_be_ended_fails_the_command(pair, ada, command_output):
    secret = await pair.home.secret('acl = "write"')
    words = f"acl token delete --subject ada --everything --cluster east --accept login --token {secret}"
    words += " --accept unasked"
    assert await asyncio.to_thread(run, words.split()) == 1
    said = command_output.readouterr().out
    assert "could not destroy session" in said and "still works" in said and "Revoked" not in said


async def test_tokens_that_the_person_made_are_named_and_kept(pair, ada, revoke, weft):
    await set_rules(pair.home, "ops", 'acl = "write"')
    grants = {"Policies": [{"Name": "global-management"}]}
    between = await pair.home.told("PUT", "/v1/acl/token", grants, ada["SecretID"])
    last = await pair.home.told("PUT", "/v1/acl/token", grants, between["SecretID"])
    joins = await pair.home.told("PUT", "/v1/join-token", {"Node": "vm"}, ada["SecretID"])
    kept = await open_session(pair.home, last["SecretID"])
    assert last["AccessorID"] in await weft(pair.home, f"acl token delete {between['AccessorID']}")
    await pair.home.told("PUT", "/v1/snapshot", await save(pair.home))
    _, left = await revoke("--subject ada --cluster east", 1)
    assert last["AccessorID"] in left["made east"] and joins["ID"] in left["made east"]
    assert "secrets east" in left and "unrecorded east" not in left
    assert [it.id for it in state(pair.home)[SESSIONS].values()] == [kept]
    await revoke(f"{last['AccessorID']} --cluster east --accept secrets", 0)
    assert [it.id for it in state(pair.home)[MAKERS].values()] == [joins["ID"], "west"]


async def test_success_says_what_was_not_checked(pair, ada, weft):
    said = await weft(
        pair.home,
        "acl token delete --subject ada --everything --accept login --accept unasked --accept cut-off",
    )
    assert "revoked dc1/n/web" in said and not await pair.home.told("GET", "/v1/catalog/service/web")
    unchecked, result = said.splitlines()[-2:]
    assert unchecked.startswith("Not checked: ") and "rows of the catalog" in unchecked
    assert result == "Revoked the tokens, credentials and sessions of ada in dc1."


async def test_peering_token_and_peering_that_the_person_made_are_named(pair, ada, revoke, weft):
    async def made(cluster):
        _, left = await revoke(f"--subject ada --cluster {cluster}", 1)
        assert f"unrecorded {cluster}" not in left
        return left.get(f"made {cluster}", "")

    await set_rules(pair.home, "ops", 'peering = "write" acl = "write"')
    saved = await save(pair.home)
    await invite(pair.home.client, "north", acl_token=ada["SecretID"])
    await pair.home.told("PUT", "/v1/snapshot", saved)
    rights = {"Policies": [{"Name": "global-management"}]}
    hers = (await pair.home.told("PUT", "/v1/acl/token", rights, ada["SecretID"]))["SecretID"]
    assert "for north that they made works; to revoke it: weft peering delete north" in await made("east")
    await weft(pair.home, "peering delete north")
    assert "north" not in await made("east")

    await weft(pair.home, "peering delete west")
    await until(lambda: not established_peer(state(pair.peer), "east"))
    token = await invite(pair.home.client, "west", acl_token=hers)
    assert (await accept(pair.peer.client, token, "east", acl_token=MANAGEMENT))[0] == 200
    await invite(pair.home.client, "west", acl_token=hers)
    assert "to renew the peering with west" in await made("east")
    token = await invite(pair.home.client, "west", acl_token=MANAGEMENT)
    said = await made("east")
    assert "the peering with west rests on" in said and "renew" not in said
    assert (await accept(pair.peer.client, token, "east", acl_token=MANAGEMENT))[0] == 200
    assert "peering" not in await made("east")


async def test_peering_that_a_token_accepted_is_named(pair, revoke):
    row = await acl(pair.home, "token", {"Policies": [{"Name": "global-management"}]})
    token = await invite(pair.peer.client, "east", acl_token=MANAGEMENT)
    assert (await accept(pair.home.client, token, acl_token=row["SecretID"]))[0] == 200
    _, left = await revoke(f"{row['AccessorID']} --http-addr {pair.home.client.registry.http}", 1)
    assert "weft peering delete west" in left["made dc1"]


async def test_what_was_made_without_a_maker_is_named_as_unrecorded(pair, ada, revoke, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("registry.replica.writer.add_maker", lambda *_: None)  # as early releases wrote
        await open_session(pair.home, ada["SecretID"])
        await pair.token("ops")
    _, left = await revoke("--subject ada --cluster east,west --accept login", 1)
    assert "(sessions: 1, tokens: 1)" in left["unrecorded east"]


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("command", ["acl peer reject east", "peering delete east"])
@pytest.mark.parametrize("by_id", [True, False])
async def test_end_of_sharing_names_the_credentials_of_shared_tokens_and_ends_them(
    pair, ada, weft, command, by_id
):
    refused = await weft(pair.peer, command, 1)
    assert "this revokes dc1/n/web" in refused and await writes(pair.peer, ada)
    flags = f"--accept {id_in(refused)}" if by_id else "--revoke-credentials"
    assert "keep working" not in await weft(pair.peer, f"{command} {flags}")
    assert not state(pair.peer)[CREDENTIALS] and not await writes(pair.peer, ada)
    assert state(pair.home)[CREDENTIALS]


@pytest.mark.parametrize("path", ["acl/import/east", "peering/east"])
async def test_end_of_sharing_over_http_revokes_credentials_without_a_refusal(pair, ada, path):
    await pair.peer.told("DELETE", f"/v1/{path}")
    assert not state(pair.peer)[CREDENTIALS]


async def test_refusal_hides_the_instances_from_a_token_that_only_manages_peerings(pair, ada):
    secret = await pair.peer.secret('peering = "write"')
    status, text = await pair.peer.call("DELETE", "/v1/peering/east?effect", None, secret)
    assert status == 409 and "web" not in text


async def test_narrowed_rule_ends_a_shared_login_at_the_peer_before_the_command_succeeds(pair, ada, weft):
    (rule,) = await acl(pair.home, "binding-rules", method="GET")
    said = await weft(pair.home, f"acl binding-rule update {rule['ID']} --bind-name other")
    assert "Confirmed by west" in said and not await writes(pair.peer, ada)


async def test_credential_of_a_shared_token_is_shown_and_ended_after_the_peering(pair, ada, revoke, weft):
    accessor = ada["AccessorID"]
    said = await weft(pair.home, f"acl token delete {accessor} --keep-credentials")
    assert "credentials obtained in west" in said and "sessions that keep their locks: 1" in said
    assert "keep working: dc1/n/web" in await weft(pair.peer, "acl peer reject east --keep-credentials")
    said = await weft(pair.peer, "peering delete east --keep-credentials")
    assert said.count("keep working: dc1/n/web") == 1
    assert f"weft acl token delete {accessor}@east --everything" in await weft(pair.peer, "doctor", None)
    await until(lambda: not established_peer(state(pair.home), "west"))
    ended, _ = await revoke(f"{accessor} --cluster east,west", 0)
    assert [it["Credentials"] for it in ended.values()] == [["dc1/n/web"]] * 2
    assert not (await acl(pair.peer, "holdings?orphaned", method="GET"))["Tokens"]


async def test_holdings_hide_names_from_a_reader(pair, ada):
    secret = await pair.home.secret('acl = "read"')
    (row,) = (await pair.home.told("GET", "/v1/acl/holdings?subject=ada", None, secret))["Tokens"]
    assert (row["Credentials"], row["Sessions"]) == (["<hidden>"], ["<hidden>"])
    assert (await pair.home.call("GET", "/v1/acl/holdings?subject="))[0] == 400


@pytest.mark.parametrize(("side", "peer", "name"), [("home", "west", "east"), ("peer", "east", "orient")])
async def test_block_outlives_the_peering(pair, weft, side, peer, name):
    eve, bob = await pair.token("ops"), await pair.token("ops")
    await acl(pair.peer, f"block/{eve['AccessorID']}@east")
    await getattr(pair, side).told("DELETE", f"/v1/peering/{peer}")
    await until(lambda: not established_peer(state(pair.home), "west"))
    await until(lambda: not established_peer(state(pair.peer), "east"))
    await join(pair.home.client, pair.peer.client, (name, "west"), acl_token=MANAGEMENT)
    await acl(pair.home, "export/west?role=ops")
    await acl(pair.peer, f"import/{name}", ACCEPT)
    await pair.synced()
    assert [await writes(pair.peer, it) for it in (eve, bob)] == [False, True]
    await weft(pair.peer, f"acl token unblock {eve['AccessorID']}@{name}")
    assert await writes(pair.peer, eve)


async def test_deletions_say_what_they_cut_and_ask_only_on_a_terminal(pair, ada, weft, monkeypatch):
    services = [{"Name": "web", "Consumers": [{"Peer": "west"}]}]
    entry = {"Kind": "exported-services", "Name": "default", "Services": services}
    await pair.home.told("PUT", "/v1/config", entry)
    await imported(pair.peer.client, "east", "web")

    def decline(*_, **__):
        raise click.ClickException("declined")

    with monkeypatch.context() as patch:
        patch.setattr(click, "confirm", decline)
        for stream in sys.stdin, sys.stderr:
            patch.setattr(stream, "isatty", lambda: True)
        said = await weft(pair.peer, "peering delete east", 1)
        assert "fail: web@east" in said and "stop working here: 1" in said
        said = await weft(pair.home, "peering delete west", 1)
        assert "calls from west to our services fail: web" in said and "obtained there do not" in said
        assert "the ceiling for east" in await weft(pair.peer, "acl policy delete ceiling", 1)
        assert "a leader for 30s" in await weft(pair.peer, "ca set-config --leaf-ttl 1m", 1)
        assert await writes(pair.peer, ada)
        assert "warning" not in await weft(pair.peer, "ca set-config --leaf-ttl 1h")
        assert "a leader for 5m" in await weft(pair.peer, "ca set-config --leaf-ttl 10m --yes")
        assert "a leader for 10m" in await weft(pair.peer, "ca set-config --leaf-ttl 20m --yes")
        assert "warning" not in await weft(pair.peer, "ca set-config --leaf-ttl 20m")
    assert "the ceiling for east" in await weft(pair.peer, "acl policy delete ceiling")
    assert not await writes(pair.peer, ada)


async def test_leaf_lifetime_is_refused_if_renewals_exceed_the_signing_rate(pair, weft):
    for node in "abcdef":
        await pair.home.told("PUT", "/v1/catalog/register?credential", INSTANCE | {"Node": node})
    assert "renewals" not in await weft(pair.home, "ca set-config --leaf-ttl 10s")
    assert "more than CSRMaxPerSecond 1," in await weft(pair.home, "ca set-config --csr-per-second 1", 1)
