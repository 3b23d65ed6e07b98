"""Every command that the pages and `--help` show is typed: here, or in the test that is named here."""

import contextlib
import io
import json
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.manual import guides
from tests.support.manual.examples import examples
from tests.support.processes import Processes, free_port, sidecar_port_flag
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft_cli.program import run

ELSEWHERE = {
    "agent": "tests/e2e/test_cluster_guide.py",
    "apply": "tests/weft_cli/commands/test_apply.py",
    "canary": "tests/e2e/test_canary.py",
    "cluster": "tests/weft_cli/commands/test_cluster.py",
    "connect": "tests/e2e/connect/test_envoy.py",
    "consul": "tests/registry/ads/test_consul_command.py",
    "dev": "tests/weft_cli/commands/test_dev.py",
    "disable": "tests/e2e/test_enable.py",
    "enable": "tests/e2e/test_enable.py",
    "gateway": "tests/e2e/test_mesh_gateway.py",
    "join": "tests/e2e/test_enable.py",
    "leave": "tests/e2e/test_enable.py",
    "login": "tests/weft_cli/commands/test_login.py",
    "logout": "tests/weft_cli/commands/test_login.py",
    "migrate": "tests/weft_migrate/commands/test_migrate.py",
    "peering": "tests/registry/peering/test_processes.py",
    "redirect": "tests/e2e/redirect/test_units.py",
    "run": "tests/e2e/test_run.py",
    "server": "tests/e2e/test_cluster_guide.py",
    "sidecar": "tests/e2e/test_run.py",
    "tap": "tests/e2e/test_tap.py",
}
"""What goes on until it is ended, or needs more than one machine, by its first word."""
REFUSED = {
    "weft doctor": "fix what is marked above",
    "weft acl token delete --subject ada": "nothing of ada was found",
    "weft ca install-chain": "cannot be read",  # company_ca/test_commands.py has a CA that signs
    "weft snapshot restore /var/backups/weft/backup-0": "cannot be read",
    "weft snapshot restore /var/lib/weft-server/replaced/": "cannot be read",
    "weft join-token delete 0123456789abcdef": "there was no join token",
    "weft operator remove-agent vm": "no agent had joined",
    "weft machine add": "is neither an agent",  # test_machine_list.py has machines
    "weft machine remove": "is neither an agent",
    "weft machine token": "has no local secret here",
    "weft acl token update ACCESSOR": "does not exist",
    "weft acl token delete --revoke-credentials ACCESSOR": "Cannot find token",
    "weft operator retire-server-root": "pins only the old root",  # a page has made a join token
    "weft operator raft remove-peer": "was not found",
    "weft operator raft transfer-leader": "no other voter",
    "weft operator raft recover": "another Weft process",
    "weft audit verify --head 1042:5f2c...": "NUMBER:HASH",
    "weft audit verify --head 1042": "1042",
    "weft intention create web orders --token-file": "the deny of web => orders",
}
"""What they name is not there; and the doctor sees a service without its sidecar."""
_KEY = (
    ec.generate_private_key(ec.SECP256R1())
    .public_key()
    .public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
)
_PROXY = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9191}]}
FILES = {
    "agent.d/orders.hcl": 'service = { name = "orders", port = 9001, connect = { sidecar_service = {} } }',
    "web.json": json.dumps({"Name": "web", "Port": 9000, "Connect": {"SidecarService": {"Proxy": _PROXY}}}),
    **{
        f"{name}.json": json.dumps({"Name": name, "Port": port, "Connect": {"SidecarService": {}}})
        for name, port in (("store", 9002), ("cart", 9003), ("till", 9004), ("stock", 9005))
    },
    **guides.policies(),
    **{name: guides.file("from-discovery", name) for name in ("mesh.hcl", "orders-open.hcl")},
    "storefront.json": guides.file("traefik", "storefront.json"),
    "company.json": guides.file("sign-in", "company.json"),
    **dict.fromkeys(
        ("corp.json", "ci.json"),
        json.dumps(
            {
                "BoundAudiences": ["weft"],
                "JWTValidationPubKeys": [_KEY.decode()],
                "ClaimMappings": {"name": "name"},
            }
        ),
    ),
}
EXAMPLES = [
    line
    for line in examples()
    if line.split()[1] not in ELSEWHERE and "<<" not in line and "--cluster" not in line
]
"""A here-document needs a shell. `test_getting_started.py` pastes the page that has one.
`peering/test_shared_roles.py` has named clusters."""


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Where the commands are typed, as the operator of a server of which `data` is the directory."""
    place = tmp_path_factory.mktemp("examples")
    data = place / "data"
    ports = {name: free_port() for name in ("server", "http", "https", "grpc", "agent", "app")}
    flags = [f"--{name}-port={port}" for name, port in ports.items() if name != "app"]
    for name, text in FILES.items():
        (place / name).parent.mkdir(exist_ok=True)
        (place / name).write_text(text)
    (place / "examples").symlink_to(PROJECT / "examples")
    with Processes(place) as processes, pytest.MonkeyPatch.context() as patch:
        patch.setenv("WEFT_HTTP_ADDR", f"127.0.0.1:{ports['http']}")
        patch.setenv("WEFT_HTTP_TOKEN_FILE", str(data / "keys" / "management.token"))
        patch.chdir(place)
        server = ["server", "--init", f"--data-dir={data}", "--dns-port=0", *flags]
        processes.start_python("server", "weft", *server)
        eventually((data / "keys" / "agents.join").exists, "the server has a leader")
        shutil.copy(data / "keys" / "management.token", place)
        port = str(ports["app"])
        app = [sys.executable, "-m", "http.server", "--bind=127.0.0.1", port]
        instance = ["--service=orders", "--id=orders-1", f"--port={port}", sidecar_port_flag()]
        processes.start_python("orders", "weft", "run", *instance, "--", *app)
        eventually(lambda: "passing" in typed("weft catalog instances orders")[1], "orders is well")
        assert typed("weft services register web.json") == (0, "Registered: web\n")
        yield place


def typed(line: str) -> tuple[int, str]:
    """The exit code, and what is said."""
    words = [found for word in shlex.split(line)[1:] for found in _expanded(word)]
    octets = io.BytesIO()
    said = io.TextIOWrapper(octets, write_through=True)
    with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
        return run(words), octets.getvalue().decode()


def _expanded(word: str) -> list[str]:
    return sorted(map(str, Path("/").glob(word[1:]))) if word.endswith("*") and word[0] == "/" else [word]


def test_documented_example_commands_run_as_expected(place: Path) -> None:
    surprises = []
    for line in EXAMPLES:
        here = re.sub(r"/var/lib/weft(-server)?", f"{place}/data", line)
        here = re.sub(r"(?<= )(/etc/weft|/etc/systemd|/var/backups)", str(place), here)
        assert not re.search(r" /(var|etc|mnt|opt|run)/", here), f"{line} would touch this machine"
        if line == "weft intention create --deny web orders":  # a page has allowed this pair
            assert typed("weft intention delete web orders")[0] == 0
        if line.startswith("weft snapshot restore /var/backups/weft/backup.snap"):  # the hourly job's file
            assert typed(f"weft backup {place}/weft --keys-file {place}/backup.keys")[0] == 0
        code, said = typed(here)
        if "--credential" in line and not code:  # its sidecar never starts, so it would confirm nothing
            assert typed(f"weft services deregister {said.split()[1]}")[0] == 0
        refused = next((text for begin, text in REFUSED.items() if line.startswith(begin)), "")
        if bool(code) != bool(refused) or refused not in said:
            surprises.append(f"{line}\n{said}")
    assert not surprises, "\n".join(surprises)


def test_examples_skipped_here_appear_in_other_tests() -> None:
    for command, path in ELSEWHERE.items():
        typed_there = re.search(rf"(weft |[\"']){command}\b", (PROJECT / path).read_text())
        assert typed_there, f"weft {command} in {path}"
