"""The files that `weft enable` and `weft join` write: names are checked, and text stays text."""

import json
import shlex
import socket
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.identity.join_text import JoinText
from tests.support.processes import free_port
from tests.weft_cli.commands.auth_method import MANAGEMENT, guarded
from tests.weft_cli.commands.fake_systemd import FakeSystemd
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import read_secret
from weft_cli.client.permissions import is_management_token, may_write
from weft_cli.commands import join, leave
from weft_cli.program import run
from weft_cli.units import program, systemd
from weft_instance.supervisor.updates import Reply, Step, UpdateOutcome

__all__ = ["guarded"]


@pytest.fixture
def units(monkeypatch):
    return FakeSystemd(monkeypatch)


@pytest.fixture
def machine(tmp_path, monkeypatch, units, fake):
    """A folder in place of /etc, with no systemd, and a registry without access control."""
    fake.answers(b"ACL support disabled", status=401)
    monkeypatch.setattr(systemd, "SETTINGS", tmp_path / "etc/weft")
    monkeypatch.setattr(systemd, "UNITS", tmp_path / "etc/units")
    monkeypatch.setattr(systemd, "PACKAGED", tmp_path / "usr/units")
    monkeypatch.setattr(join.join_server, "SETTINGS_FILE", tmp_path / "etc/weft/server.toml")
    monkeypatch.setattr(join, "TOKEN_FILE", tmp_path / "etc/weft/join-token")
    monkeypatch.setattr(join, "SETTINGS_FILE", tmp_path / "etc/weft/agent.toml")
    monkeypatch.setattr(systemd, "SIDECAR_STATE", tmp_path / "state")
    monkeypatch.setattr(join, "await_joined", lambda _: None)
    units.enabled.add(join.AGENT)
    monkeypatch.setattr(program, "access_problem", lambda _: "")
    monkeypatch.setattr(
        "weft.kernel.files.read_secret",
        lambda path, *more, **flags: read_secret(path, *more, **flags) if path.exists() else "token",
    )
    monkeypatch.setattr(JoinText, "parse", lambda _: SimpleNamespace(pins=()))
    monkeypatch.setattr(join, "_warn_of_wrong_servers", lambda *_: None)
    return tmp_path / "etc"


@pytest.mark.parametrize(
    "words",
    [
        *(("enable", it) for it in ("../../default/foo", "..", "a/b", "a b", "a\nb", "a%n", "a@b", "*", "")),
        *(
            ("enable", "web", "--upstream", it)
            for it in (
                "a=/x\nLD_PRELOAD=/y",
                "a\nPYTHONPATH=/y",
                "a=/x\rB=/y",
                "a=/x b=9002",
                "a=/x\u2028b=9002",
                "a=/x\x1b",
                "a=/x\udcff",
                "../a=9002",
                "a@'b=9002",
            )
        ),
        *(("enable", "web", "--unit", it) for it in ("../a", "a b", "a\nb", "a%n", "a@", "a.socket", "")),
        *(("enable", "web", "--port=80", f"--metrics-path={path}") for path in ("", "a", "/a b", "/a\nB=c")),
        ("enable", "web", "--port=80", "--metrics-port=81"),
        ("enable", "web", "--metrics-path=/metrics"),
        *(("join", it, "--token-file", "f") for it in ("s1\nb = 1", "s1 s2", "s1\x7f")),
    ],
    ids=ascii,
)
def test_invalid_usage_gives_one_line_error_and_writes_nothing(machine, capsys, words):
    assert run(words) == 2
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert not machine.exists()


@pytest.mark.parametrize(
    ("upstreams", "written"),
    [
        (["a=9002", "b@west=/run/b.sock", " c@west:9003"], "a=9002 b@west=/run/b.sock c@west:9003"),
        (["a=/x\\"], '"a=/x\\\\"'),
        (["a=/\"$x'`%n#"], '"a=/\\"\\$x\'\\`%n#"'),
    ],
)
def test_upstreams_are_quoted_where_systemd_needs_it(machine, upstreams, written):
    assert run(["enable", "web", *(f"--upstream={it}" for it in upstreams)]) == 0
    assert (machine / "weft/services/web.env").read_text().splitlines()[0] == f"WEFT_UPSTREAM={written}"


@pytest.mark.parametrize(("flags", "port"), [([], 80), (["--metrics-port=81"], 81)])
def test_metrics_flags_are_stored_until_a_run_omits_them(machine, flags, port):
    settings = machine / "weft/services/web.env"
    assert run(["enable", "web", "--port=80", "--metrics-path=/metrics", *flags]) == 0
    assert f"WEFT_METRICS_PATH=/metrics\nWEFT_METRICS_PORT={port}\n" in settings.read_text()
    assert run(["enable", "web", "--port=80"]) == 0
    assert "METRICS" not in settings.read_text()


def test_enable_passes_tags_metadata_and_checks_to_systemd_unit(machine, monkeypatch):
    flags = ("--tag=a", "--tag=b", "--meta=team=it's us", "--meta=v=1", "--check-http=/up?a", "--check-grpc")
    assert run(["enable", "web", "--port=9001", *flags, "--mesh-discovery", "--discovery-addr=8510"]) == 0
    for line in (machine / "weft/services/web.env").read_text().splitlines():
        monkeypatch.setenv(*" ".join(shlex.split(line)).split("=", 1))
    given = {}
    monkeypatch.setattr("weft_cli.commands.sidecar.run_instance", lambda *it: given.update(it[-1]))
    assert run(["sidecar", "--service", "web"]) == 0
    wanted = {"port": 9001, "tag": ("a", "b"), "meta": {"team": "it's us", "v": "1"}}
    wanted |= {"check_http": "/up?a", "check_grpc": "*"}
    wanted |= {"mesh_discovery": True, "discovery_addr": "127.0.0.1:8510"}
    assert {name: given[name] for name in wanted} == wanted


@pytest.mark.parametrize("server", ['a"]', "a\\", "\U0001f600", "[::1]:8501"], ids=ascii)
def test_join_writes_server_address_to_agent_config(machine, server):
    assert run(["join", server, "--token-file", "f"]) == 0
    assert tomllib.loads((machine / "weft/agent.toml").read_text()) == {"server": [server]}


def test_join_writes_datacenter_to_agent_config(machine):
    assert run(["join", "s1", "--token-file", "f", "--datacenter", "west"]) == 0
    assert tomllib.loads((machine / "weft/agent.toml").read_text())["datacenter"] == "west"


def installed_in(folder: Path, monkeypatch) -> None:
    folder.mkdir()
    (folder / "weft").touch()
    monkeypatch.setattr(sys, "executable", str(folder / "python"))


def test_program_path_is_quoted_in_unit(machine, tmp_path, monkeypatch):
    installed_in(tmp_path / "my 100%n", monkeypatch)
    assert run(["enable", "web", "--unit", "shop"]) == 0
    assert (
        f'  "{tmp_path}/my 100%%n/weft" unit drain ' in (machine / "units/weft-traffic@.service").read_text()
    )
    unit = (machine / "units/weft-service@.service").read_text()
    assert f'ExecStart="{tmp_path}/my 100%%n/weft" sidecar ' in unit


@pytest.mark.parametrize("folder", ["a\nUser=root", 'a"b', "a\\b"], ids=ascii)
def test_enable_rejects_install_path_that_systemd_cannot_execute(
    machine, tmp_path, monkeypatch, capsys, folder
):
    installed_in(tmp_path / folder, monkeypatch)
    assert run(["enable", "web"]) == 1
    assert "install Weft in" in capsys.readouterr().err
    assert not machine.exists()


@pytest.fixture
def operator(guarded, monkeypatch):
    """The shell has the management token."""
    monkeypatch.setenv("WEFT_HTTP_ADDR", guarded.http)
    monkeypatch.setenv("WEFT_HTTP_TOKEN", MANAGEMENT)
    return ApiClient(guarded.http, MANAGEMENT)


def files_of(machine):
    return {it.name: it.read_text() for it in (machine / "weft/services").iterdir()}


def test_rerun_is_idempotent_and_keeps_operator_edits(machine, units, capsys, operator):
    assert run(["enable", "web", "--tag=a"]) == 0
    assert "unchanged" not in capsys.readouterr().out
    with (machine / "weft/services/web.env").open("a") as file:
        file.write("# busy\nWEFT_WORKERS=4")
    before, units.jobs = files_of(machine), []
    for words in (["enable", "web", "--tag=a"], ["disable", "other"]):
        assert run(words) == 0
        assert capsys.readouterr().out.endswith("\nunchanged\n")
    assert (files_of(machine), units.jobs) == (before, [])
    units.running.clear()
    assert run(["enable", "web", "--tag=a"]) == run(["enable", "web", "--tag=b"]) == 0
    assert "unchanged" not in capsys.readouterr().out
    assert units.jobs == ["start", "restart"]  # no supervisor listens, as with an older version
    assert files_of(machine) == before | {"web.env": before["web.env"].replace("TAG=a", "TAG=b")}


@pytest.mark.parametrize("service", ["web", "Shop.v1"])
@pytest.mark.parametrize("stored", ["", MANAGEMENT, "deleted"], ids=["new", "management", "deleted"])
def test_management_token_is_exchanged_for_service_token(machine, capsys, operator, service, stored):
    systemd.write(file := machine / f"weft/services/{service}.token", stored)
    assert run(["enable", service]) == 0
    own, said = operator.with_token(file.read_text()), capsys.readouterr()
    assert [may_write(own, "service", it) for it in (service, "other")] == [True, False]
    assert not is_management_token(own)
    assert "created the token" in said.err and own.token not in "".join(said)


def test_settings_are_rolled_back_if_unit_fails_to_start(machine, units, capsys, operator):
    def start():
        if "9002" in (machine / "weft/services/web.env").read_text():
            raise EnvironmentProblem("it does not start")

    units.on_start, tokens = start, operator.get("/v1/acl/tokens")
    assert run(["enable", "web", "--port", "9002"]) == 1
    assert capsys.readouterr().err.endswith("it does not start; web is not enabled\n")
    assert files_of(machine) == {}
    assert operator.get("/v1/acl/tokens") == tokens
    assert run(["enable", "web", "--port", "9001"]) == 0
    before = files_of(machine)
    other = operator.call("PUT", "/v1/acl/token", {}, {"ServiceIdentities": [{"ServiceName": "web"}]})
    assert run(["enable", "web", "--port", "9002", "--token", other["SecretID"]]) == 1
    assert files_of(machine) == before


def test_enable_before_join_suggests_weft_join(machine, units, capsys):
    units.enabled.clear()
    assert run(["enable", "web", "--http-addr", f"127.0.0.1:{free_port()}"]) == 1
    assert "first run `weft join" in capsys.readouterr().err
    assert not machine.exists()


def test_enable_does_not_restart_sidecar_if_port_is_in_use_or_token_lacks_permission(
    machine, units, capsys, guarded
):
    with socket.create_server(("127.0.0.1", 0)) as own:
        command = ["enable", "web", "--http-addr", guarded.http, f"--upstream=a={own.getsockname()[1]}"]
        assert run([*command, "--token", MANAGEMENT]) == 0
        token, units.jobs = files_of(machine)["web.token"], []
        for mistake in (
            "--token=unknown",
            "--token=anonymous",
            f"--upstream=b={guarded.http.rpartition(':')[2]}",
        ):
            assert run([*command, mistake]) == 1
            assert capsys.readouterr().err.endswith("nothing has changed\n")
        assert not units.jobs
        assert run([*command, f"--upstream=b={free_port()}"]) == 0
    assert files_of(machine)["web.token"] == token


def test_operator_token_is_stored_only_with_explicit_flag(machine, monkeypatch, operator):
    assert run(["enable", "web"]) == 0
    before, rules = files_of(machine), 'operator = "write"\nservice_prefix "" { policy = "write" }'
    operator.call("PUT", "/v1/acl/policy", {}, {"Name": "ops", "Rules": rules})
    secret = operator.call("PUT", "/v1/acl/token", {}, {"Policies": [{"Name": "ops"}]})["SecretID"]
    monkeypatch.setenv("WEFT_HTTP_TOKEN", secret)
    assert (run(["enable", "web"]), files_of(machine)) == (0, before)
    assert (run(["enable", "web", "--token", secret]), files_of(machine)["web.token"]) == (0, f"{secret}\n")


def test_invalid_env_file_line_fails_without_restarting_sidecar(machine, units, capsys, operator):
    assert run(["enable", "web"]) == 0
    (machine / "weft/services/web.env").write_text("WEFT_WORKERS=many")
    assert (run(["enable", "web", "--port=9005"]), len(units.jobs)) == (1, 1)
    assert "WEFT_WORKERS: 'many'" in capsys.readouterr().err


def drop_ins(machine):
    files = (it for it in machine.glob("units/*.d/*") if it.name != "weft-proxy.conf")
    return {it.parent.name: it.read_text().splitlines()[1:] for it in files}


@pytest.mark.parametrize("unit", ["shop", "shop.service"])
def test_application_only_wants_its_sidecar_and_is_drained_before_it_stops(machine, unit):
    assert run(["enable", "web", "--unit", unit]) == 0
    assert drop_ins(machine) == {
        "shop.service.d": [
            "[Unit]",
            "Wants=weft-service@web.service weft-upstreams@web.service weft-version@web.service "
            "weft-traffic@web.service",
            "After=weft-upstreams@web.service weft-version@web.service weft-upstreams@web.target",
        ],
        "weft-traffic@web.service.d": [
            *("[Unit]", "PartOf=shop.service", "After=shop.service"),
            *("[Service]", "Environment=WEFT_APPLICATION=shop.service"),
        ],
    }
    assert len(list(machine.glob("units/weft-*@.*"))) == 7


def test_unit_flag_restarts_nothing_and_second_run_is_unchanged(machine, units, capsys, operator):
    units.running.add("shop.service")
    assert run(["enable", "web"]) == 0
    for is_repeated in (False, True):
        units.jobs = []
        assert run(["enable", "web", "--unit", "shop"]) == 0
        assert capsys.readouterr().out.endswith("\nunchanged\n") == is_repeated
        assert units.jobs == ([] if is_repeated else ["start"])
    assert "weft-traffic@web.service" in units.running - units.enabled


def test_stopped_application_is_not_admitted(machine, units):
    assert run(["enable", "web", "--unit", "shop"]) == 0
    assert units.running == {"weft-service@web.service"}


@pytest.mark.parametrize("words", [["enable", "web"], ["disable", "web"]], ids=" ".join)
def test_drop_ins_follow_the_flag_and_spare_other_files(machine, units, monkeypatch, operator, words):
    systemd.write(machine / "units/till.service.d/own.conf", "# mine\n")
    units.running |= {"shop.service", "till.service"}
    assert run(["enable", "web", "--unit", "shop"]) == run(["enable", "web", "--unit", "till"]) == 0
    assert not (machine / "units/shop.service.d").exists()
    assert "PartOf=till.service" in drop_ins(machine)["weft-traffic@web.service.d"]
    assert run(words) == 0
    assert drop_ins(machine) == {"till.service.d": []}
    assert "till.service" in units.running and "weft-traffic@web.service" not in units.running


def test_drop_ins_name_the_unit_behind_an_alias(machine, units):
    units.properties["redis.service", "Id"] = "redis-server.service"
    assert run(["enable", "web", "--unit", "redis"]) == 0
    assert drop_ins(machine).keys() == {"redis-server.service.d", "weft-traffic@web.service.d"}
    assert "PartOf=redis-server.service" in drop_ins(machine)["weft-traffic@web.service.d"]


@pytest.mark.parametrize(
    ("shown", "warning"),
    [
        ({"LoadState": "not-found"}, "there is no unit db.service yet"),
        ({"LoadState": "masked"}, "db.service is masked"),
        ({"Type": "oneshot", "ConsistsOf": "weft-traffic@web.service db@1.service"}, "such as db@1.service"),
        ({"Type": "oneshot", "ConsistsOf": "weft-traffic@web.service"}, ""),
        ({"Type": "notify", "ConsistsOf": "db-exporter.service"}, ""),
    ],
)
def test_enable_warns_of_unit_that_runs_no_program(machine, units, capsys, shown, warning):
    units.properties = {("db.service", name): value for name, value in shown.items()}
    assert run(["enable", "web", "--unit", "db"]) == 0
    said = capsys.readouterr().err
    assert warning in said and ("warning" in said) == bool(warning)


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (Reply(UpdateOutcome.APPLIED), ""),
        (Reply(UpdateOutcome.APPLIED, waits_for="nothing listens"), "web gets no calls: nothing listens"),
        (Reply(), "the sidecar runs an older version"),
        (None, "the sidecar does not answer"),
    ],
)
def test_await_service_succeeds_only_for_instance_in_service(machine, monkeypatch, capsys, reply, problem):
    monkeypatch.setattr("weft_cli.commands.unit.ask", lambda *_: reply)
    for limit in ("START_S", "ADMIT_S"):
        monkeypatch.setattr(f"weft_cli.commands.unit.{limit}", 0)
    assert run(["unit", "await-service", "web"]) == 1
    assert "web is not enabled" in capsys.readouterr().err
    assert run(["enable", "web"]) == 0
    assert run(["unit", "await-service", "web"]) == (1 if problem else 0)
    assert problem in capsys.readouterr().err


@pytest.mark.parametrize(
    ("unserved", "code", "said"),
    [
        ((), 0, "web is healthy, but gets no calls: no route leads to it"),
        (("subset v1 of web",), 1, "calls to web go to subset v1 of web, where no instance is healthy"),
    ],
)
def test_await_service_fails_without_a_route_only_if_calls_do(
    machine, monkeypatch, capsys, unserved, code, said
):
    reply = Reply(UpdateOutcome.APPLIED, unrouted="no route leads to it", unserved=unserved)
    monkeypatch.setattr("weft_cli.commands.unit.ask", lambda *_: reply)
    assert run(["enable", "web"]) == 0
    assert run(["unit", "await-service", "web"]) == code
    assert said in capsys.readouterr().err


@pytest.mark.parametrize(
    ("system", "has_run", "waits"),
    [("starting", False, True), ("starting", True, False), ("running", False, False)],
)
def test_start_waits_for_upstreams_only_at_boot(machine, units, monkeypatch, capsys, system, has_run, waits):
    def answer(_, request):
        is_waiting = request.step is Step.AWAIT_UPSTREAMS
        return Reply(UpdateOutcome.APPLIED, waits_for="no healthy instance of mail" if is_waiting else "")

    monkeypatch.setattr("weft_cli.commands.unit.ask", answer)
    monkeypatch.setattr("weft_cli.commands.unit.UPSTREAMS_S", 0)
    monkeypatch.setattr(systemd, "BOOTED", machine.parent)
    units.properties["", "SystemState"] = system
    units.running |= {"weft-upstreams@web.target"} if has_run else set()
    assert run(["unit", "await-upstreams", "/var/lib/weft-service/web"]) == 0
    assert ("no healthy instance of mail" in capsys.readouterr().err) == waits


def test_own_unit_is_no_application(machine, capsys):
    assert run(["enable", "web", "--unit", "weft-agent"]) == 1
    assert "part of Weft" in capsys.readouterr().err
    assert not machine.exists()


def test_enable_fails_on_removed_node(machine, units, monkeypatch, capsys):
    units.running.add(join.AGENT)
    monkeypatch.setattr(ApiClient, "get", lambda *_: {"State": "removed", "Reason": "why", "Remedy": "how"})
    assert run(["enable", "web"]) == 1
    assert "not in the cluster: why; how" in capsys.readouterr().err


def test_set_up_commands_say_in_json_whether_they_changed_anything(machine, monkeypatch, capsys, operator):
    monkeypatch.setattr(join, "_fetch_membership", lambda _: {"State": "joined"})
    for words, facts in (
        (["join", "s1", "--token-file=f"], {"Role": "agent"}),
        (["enable", "web", "--port=9001"], {"Service": "web", "ID": "web-9001"}),
        (["disable", "web"], {"Service": "web", "MayStillBeListed": False}),
    ):
        for has_changed in (True, False):
            assert run([*words, "--format=json"]) == 0
            assert json.loads(capsys.readouterr().out) == {"Changed": has_changed, **facts}


@pytest.mark.parametrize("left_to_do", ["", "the servers may still list the node"])
def test_leave_says_in_json_whether_the_node_may_still_be_listed(machine, monkeypatch, capsys, left_to_do):
    removal = SimpleNamespace(
        leave_via_agent=lambda: None, leave_via_servers=lambda: left_to_do, save_for_retry=lambda: None
    )
    monkeypatch.setattr(leave, "NodeRemoval", lambda _: removal)
    monkeypatch.setattr(leave, "weft_units", list)
    monkeypatch.setattr(leave, "_remove_redirects", lambda: None)
    monkeypatch.setattr(leave.redirect_names, "remove", lambda: None)
    monkeypatch.setattr(leave, "_remove_files", join.SETTINGS_FILE.unlink)  # the real one clears /var/lib
    systemd.write(join.SETTINGS_FILE, "")
    assert run(["leave", "--format=json"]) == (1 if left_to_do else 0)
    out, err = capsys.readouterr()
    assert json.loads(out) == {"Changed": True, "ServerRuns": False, "MayStillBeListed": bool(left_to_do)}
    assert left_to_do in err
