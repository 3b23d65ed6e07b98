"""`env:VARIABLE` in place of a port, and upstreams on other loopback addresses."""

import socket

import pytest

from tests.support.processes import free_port
from weft.api_client.client import ApiClient
from weft_cli import program
from weft_cli.commands import run
from weft_cli.options.instance import build_checks, build_instance, parse_upstream
from weft_cli.options.picked_ports import assign_ports
from weft_instance.supervisor import local_lock, picked_ports

SHOP = "--port env:PORT --upstream cart=env:CART_ADDR"


@pytest.fixture(autouse=True)
def end_runs(monkeypatch):
    """Gives the test ports of its own. The result frees the locks, as the end of the processes would."""
    held = []

    class Kept(socket.socket):
        def detach(self):
            held.append(socket.socket(fileno=super().detach()))

    def lock(name):
        taken = local_lock.lock(name)
        return taken and Kept(fileno=taken.detach())

    def end():
        while held:
            held.pop().close()

    monkeypatch.setattr(picked_ports, "lock", lock)
    monkeypatch.setattr(picked_ports, "PORTS", [free_port() for _ in range(16)])
    yield end
    end()


def assigned(flags, **environment):
    with run.command.make_context("run", [*flags.split(), "--", "true"]) as context:
        return assign_ports("web", context.params, environment)


def instance_of(assignment):
    return build_instance(ApiClient("127.0.0.1:8500"), "web", assignment.params)


def test_application_is_told_the_ports_that_are_registered():
    result = assigned("--port http=env:PORT --port admin=env:ADMIN --upstream a=9 --upstream b:grpc=env:B")
    instance = instance_of(result)
    assert result.variables == {
        "PORT": str(instance.port),
        "ADMIN": str(dict(instance.named_ports)["admin"]),
        "B": f"127.0.0.1:{instance.upstreams[1].port}",
    }
    assert [it.service for it in instance.upstreams] == ["a", "b:grpc"]
    assert (instance.id, instance.upstreams[0].port) == (f"web-{instance.port}", 9)


def test_upstream_may_get_its_host_and_its_port_in_separate_variables():
    result = assigned("--upstream db=env:HOST:PGPORT --upstream b=env:HOST:B", HOST="db", PGPORT="5432")
    db, other = instance_of(result).upstreams
    assert result.variables == {"HOST": "127.0.0.1", "PGPORT": str(db.port), "B": str(other.port)}
    assert db.port in picked_ports.PORTS


def test_instances_that_start_before_any_listens_get_different_ports():
    instances = [instance_of(assigned(SHOP)) for _ in range(8)]
    assert len({port for it in instances for port in (it.port, it.upstreams[0].port)}) == 16
    with pytest.raises(picked_ports.EnvironmentProblem, match="is free; give numbers"):
        assigned(SHOP)


def test_port_in_use_or_given_by_number_is_not_picked(end_runs):
    usual = assigned("--port env:PORT").params["port"]
    end_runs()
    assert assigned(f"--port env:PORT --upstream cart={usual}").params["port"] != usual
    end_runs()
    with socket.create_server(("127.0.0.2", usual)):
        assert assigned("--port env:PORT").params["port"] != usual
    end_runs()
    assert assigned("--port env:PORT").params["port"] == usual


def test_port_of_process_manager_stays_but_inherited_upstream_address_is_replaced():
    result = assigned(SHOP, PORT="5100", CART_ADDR="cart:7070")
    instance = instance_of(result)
    assert instance.id == "web-5100"
    assert result.variables == {"PORT": "5100", "CART_ADDR": instance.upstreams[0].address}


@pytest.mark.parametrize("text", ["http", "env:PORT", "http=env:PORT", "5100", "http=5100"])
def test_public_port_may_be_written_like_the_port(text):
    result = assigned(f"--port http=env:PORT --port admin=env:ADMIN --public-port {text}", PORT="5100")
    assert build_checks(result.params).public_ports == {5100}


def test_empty_variable_counts_as_unset():
    assert assigned(SHOP, PORT="").params["port"] in picked_ports.PORTS


def test_state_directory_keeps_ports_whatever_the_order_of_starts(tmp_path, end_runs):
    def start(name):
        return assigned(f"{SHOP} --state-dir {tmp_path / name}").variables

    first, second = start("a"), start("b")
    start("a")  # a mistake, which must not change what the running instance has saved
    (tmp_path / "b" / "credential").touch()
    end_runs()
    assert (start("b"), start("a")) == (second, first)
    assert (tmp_path / "b" / "credential").exists()


def test_saved_credential_is_dropped_if_a_saved_port_is_taken(tmp_path, end_runs):
    port = assigned(f"{SHOP} --state-dir {tmp_path}").params["port"]
    (tmp_path / "credential").touch()
    end_runs()
    with socket.create_server(("127.0.0.1", port)):
        assert assigned(f"{SHOP} --state-dir {tmp_path}").params["port"] != port
    assert not (tmp_path / "credential").exists()


@pytest.mark.parametrize("text", ["", "[]", '{"version": 1, "ports": {"PORT": 70000}}'])
def test_damaged_file_of_ports_is_ignored(tmp_path, text):
    (tmp_path / "ports.json").write_text(text)
    assert assigned(f"{SHOP} --state-dir {tmp_path}").params["port"] in picked_ports.PORTS


@pytest.mark.parametrize(
    ("where", "host"),
    [("127.0.0.2:8000", "127.0.0.2"), ("[0::1]:8000", "::1"), ("localhost:8000", None), ("8000", None)],
)
def test_upstream_binds_any_loopback_address(where, host):
    body = parse_upstream(f"users={where}").to_json()
    assert (body.get("LocalBindAddress"), body["LocalBindPort"]) == (host, 8000)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("sidecar --service a --port env:PORT", "only with `weft run`"),
        ("sidecar --service a --upstream b=env:B", "only with `weft run`"),
        ("sidecar --service a --upstream b=env:HOST:PORT", "only with `weft run`"),
        ("enable a --port http=env:PORT", "only with `weft run`"),
        ("enable a --upstream b=env:B", "only with `weft run`"),
        ("services register --name a --port env:PORT", "only with `weft run`"),
        ("enable a --port 80 --public-port 81", "'81' is not given as --port"),
        ("run --service a --port 80 --public-port env:A -- true", "'env:A' is not given as --port"),
        ("run --service a --port env:5000 -- true", "without a $"),
        ("run --service a --upstream b=env: -- true", "without a $"),
        ("run --service a --port env:A --upstream b=env:A -- true", "env:A is given twice"),
        ("run --service a --upstream b=env:A:A -- true", "env:A is given twice"),
        ("run --service a --upstream b=env:A:5432 -- true", "without a $"),
        ("run --service a --upstream b=env:A:B:C -- true", "without a $"),
        ("run --service a --port env:A:B -- true", "only one variable"),
        ("run --service a --port env:LINKED -- true", "LINKED is set, but not to a port number"),
        ("run --service a --upstream b=0.0.0.0:80 -- true", "use a loopback address"),
        ("run --service a --port 80 --upstream b=[::1]:80 -- true", "as in NAME=127.0.0.2:80"),
        ("run --service a --upstream b=127.0.0.2:80 --upstream c=127.0.0.2:80 -- true", "80 is given twice"),
    ],
)
def test_unusable_port_is_refused_in_one_line(line, said, capsys, monkeypatch):
    monkeypatch.setenv("LINKED", "tcp://10.0.0.1:80")
    monkeypatch.setenv("WEFT_HTTP_ADDR", f"127.0.0.1:{free_port()}")
    assert program.run(line.split()) == 2
    (error,) = capsys.readouterr().err.splitlines()
    assert said in error


def test_released_port_can_be_picked_again(monkeypatch):
    monkeypatch.setattr(picked_ports, "lock", local_lock.lock)
    port = picked_ports.pick_port("a service that goes", ())
    picked_ports.release_port(port)
    assert picked_ports.pick_port("a service that goes", ()) == port
    picked_ports.release_port(port)
