"""Which places of a row get the addresses of the mesh, and which row has which host."""

import json

import pytest

from tests.support.operations import counting_lines
from weft.protocol.rows import Row, Rows, likeness_of
from weft_instance.discovery import answers, state

HOST = "127.200.0.1"
LISTENERS = (61000, 61001, 61002)


def entry(status="passing", **service):
    ports = [{"Name": "http", "Port": 80}, {"Name": "grpc", "Port": 9090}]
    own = {
        "ID": "a",
        "Service": "db",
        "Tags": [],
        "Meta": {},
        "Address": "10.0.0.1",
        "Port": 80,
        "Ports": ports,
    }
    node = {"Node": "vm1", "Datacenter": "dc1", "Address": "10.0.0.1", "TaggedAddresses": {"lan": "fd00::1"}}
    return {"Node": node, "Service": own | service, "Checks": [{"Status": status}]}


def sidecars(status="passing", **service):
    own = {"ID": "p", "Kind": "connect-proxy", "Proxy": {"DestinationServiceID": "a"}}
    return answers.read_sidecars([entry(status, **own | service)])


def moved(row, status="passing"):
    return answers.moved(row, answers.find(row, sidecars(status), {}, "db"), HOST, LISTENERS)


@pytest.mark.parametrize(
    ("meta", "changed"),
    [
        ({"gRPC_port": "9090", "grpc": "9090"}, {"gRPC_port": "61001", "grpc": "61001"}),
        ({"listen": ":9090"}, {"listen": ":61001"}),
        ({"weight": "80", "db_port": "5432", "version": "1.80", "at": "12:80"}, {}),
        ({"gRPC_port": "9999"}, {"gRPC_port": "61002"}),  # not declared, so closed
        ({"url": "grpc://10.0.0.1:9090?tls=1"}, {"url": f"grpc://{HOST}:61001?tls=1"}),
        ({"all": "VM1:80,[fd00::1]:9090"}, {"all": f"{HOST}:61000,{HOST}:61001"}),
        ({"url": "http://10.0.0.1/up"}, {"url": f"http://{HOST}:61000/up"}),
        ({"url": "pg://me:secret@10.0.0.1:9090/db"}, {"url": f"pg://me:secret@{HOST}:61001/db"}),
        (
            {"a": "10.0.0.1:90901", "b": "110.0.0.1:80", "c": "http://10.0.0.1:81", "d": "https://10.0.0.1"},
            {},
        ),
        ({"rpc_host": "10.0.0.1", "rpc_port": "9090"}, {"rpc_host": HOST, "rpc_port": "61001"}),
        ({"db_host": "10.0.0.7", "db_port": "9090", "jmx_host": "10.0.0.1", "jmx_port": "1"}, {}),
    ],
    ids=str,
)
def test_only_own_host_with_a_declared_port_is_replaced(meta, changed):
    service = moved(entry(Meta=meta, Tags=[f"{key}={value}" for key, value in meta.items()]))["Service"]
    assert service["Meta"] == meta | changed
    assert service["Tags"] == [f"{key}={value}" for key, value in (meta | changed).items()]


def test_key_names_a_port_only_by_that_word():
    ports = (
        "grpcPort",
        "admin.port",
        "PORT",
        "httpport",
        "HTTPPort",
        "portNumber",
        "exporter_port",
        "httpsport",
    )
    others = ("support", "Report", "EXPORT", "transport", "import", "max_reports", "isSupported", "portal")
    meta = {key: moved(entry(Meta={key: "9090"}))["Service"]["Meta"][key] for key in ports + others}
    assert meta == dict.fromkeys(ports, "61001") | dict.fromkeys(others, "9090")


def test_work_grows_linearly_with_the_tags_that_name_ports():
    def lines_with(count):
        row = entry(Tags=[f"route{number}.port=9090" for number in range(count)])
        with counting_lines() as counted:
            assert moved(row)["Service"]["Tags"][-1].endswith("=61001")
        return counted.total()

    assert lines_with(200) < 10 * lines_with(20)


def test_tagged_address_keeps_its_form():
    given = {"grpc": ("grpc://10.0.0.1:9090", 9090), "wan": ("198.51.100.1", 80), "jmx": ("10.0.0.1", 1)}
    tagged = {tag: {"Address": address, "Port": port} for tag, (address, port) in given.items()}
    assert moved(entry(TaggedAddresses=tagged))["Service"]["TaggedAddresses"] == tagged | {
        "grpc": {"Address": f"grpc://{HOST}:61001", "Port": 61001},
        "wan": {"Address": HOST, "Port": 61000},
    }


def test_row_is_no_healthier_than_its_sidecar():
    assert answers.status_of(moved(entry(), "critical")) == "critical"
    assert moved(entry("warning"), "warning")["Checks"] == entry("warning")["Checks"]


def test_gateway_is_no_sidecar():
    assert answers.find(entry(), sidecars(Kind="terminating-gateway"), {}, "db") is None


def test_row_belongs_to_the_instance_whose_address_and_port_it_names():
    def find(**service):
        owners = answers.owners_by_port([entry(ID="outside the mesh"), entry()], sidecars())
        return answers.find(entry(ID="b", Ports=[], **service), sidecars(), owners, "db")

    assert find(Port=9090).row[:3] == ("db", "dc1/vm1/p", ("", "grpc"))
    assert find(Port=9091) is find(Port=9090, Address="10.0.0.2") is None


def test_likeness_ignores_only_the_order():
    assert likeness_of("ab", {"k": "1", "l": "2"}) == likeness_of("ba", {"l": "2", "k": "1"})
    one, other = (likeness_of([f"port={port}"], {"http": str(port)}, {port: ""}) for port in (9001, 9002))
    assert one == other != likeness_of(["port=9002"], {"http": "9002"}, {9001: ""})
    assert len({likeness_of("ab", {}), likeness_of(["ab"], {}), likeness_of("", {"a": "b"})}) == 3


def test_host_is_never_shared_and_outlives_a_change_of_tags():
    first, second = Row("db", "dc1/vm1/a", ("",), 1), Row("db", "dc1/vm1/b", ("",), 1)
    host = state.host_for({}, "a", first)
    assert state.host_for({host: first}, "a", first._replace(likeness=2)) == host
    assert state.host_for({host: second}, "a", first) != host


def test_rows_that_were_named_longest_ago_give_way(monkeypatch):
    monkeypatch.setattr(state, "ROWS_MAX", 3)
    added = [(name, Row("db", name, ("",), 0)) for name in "abcd"]
    full = state.with_rows(state.State(), added[:3], ())
    kept = state.with_rows(full, added[3:], [*full.rows][:1])
    assert [row.instance_key for row in kept.rows.values()] == list("cad")
    assert state.restore(kept.to_json(), "", 1) == kept
    rows = Rows(2, (1,), kept.rows)
    assert Rows.from_json(json.loads(json.dumps(rows))) == rows


def test_job_does_not_keep_a_service_from_failing_over():
    check = {"CheckID": "service:a", "Name": "Application", "Type": "ttl", "Status": "passing"}
    assert answers.can_serve([entry() | {"Checks": [check]}], sidecars())
    assert not answers.can_serve([entry(Port=0) | {"Checks": [check]}], sidecars())
