"""Types the pages on backup, recovery, access control and the audit log on hosts with the shipped units."""

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.proving import image
from tests.proving.booted_mesh import BootedMesh
from tests.support.machines import hosts, nspawn_container
from tests.support.machines.hosts import Host
from tests.support.sources import backup_commands, typed

pytestmark = [pytest.mark.long, pytest.mark.peer("go")]
RECOVERY = "operating/backup-and-recovery.md"
BACKUP = "/var/backups/weft"
KEYS = "/etc/weft/backup.keys"


@pytest.fixture
def mesh() -> Iterator[BootedMesh]:
    nspawn_container.require()
    image.CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="run-", dir=image.CACHE) as folder:
        image.make(Path(folder, "tree"))
        with hosts.lan(Path(folder)) as lan:
            found = BootedMesh(lan, Path(folder, "tree"), 2, ("vm",))
            found.form()
            yield found


def voters(mesh: BootedMesh, at: Host) -> int:
    return mesh.weft("operator raft list-peers", at).count("true")


def test_documented_recovery_procedures_work_in_sequence(mesh: BootedMesh) -> None:
    (first, second), vm = mesh.servers, mesh.front
    mesh.until(lambda: voters(mesh, first) == 2, "both servers vote")
    second.run(f"{typed('guides/access-control.md', 'Give a team a token')[0]}weft kv put kept yes")

    stop, recover, move_aside = typed(RECOVERY, "Recover a lost majority")
    for host in (first, second):
        assert "log ends at" in host.run(stop)
    second.run(recover)
    first.run(move_aside)
    token = mesh.until(lambda: mesh.weft("join-token create --server", second), "the survivor leads")
    first.write("/etc/weft/server/servers.join", token)
    first.run("systemctl start weft-server")
    mesh.until(lambda: voters(mesh, first) == 2, "both servers vote again")
    second.run(typed("operating/audit.md", "Detect tampering")[0])

    index = re.search(r"reset index: (\d+)", vm.run("weft acl bootstrap 2>&1", check=False))[1]
    for host in (first, second):
        host.run(typed(RECOVERY, "Recover a lost management token")[0].replace("42", index))
    assert "SecretID" in vm.run("weft acl bootstrap")

    by_hand, cron = backup_commands()
    first.run(by_hand)
    assert not first.run(f"env -i {cron.split(' root ')[1].replace('>', '2>&1 >')}")
    mesh.weft(f"backup {BACKUP} --keys-file {KEYS}")
    assert '"Kind":"backup"' in mesh.get("/v1/operator/backup")

    for host in (first, second):
        host.power_off()
    new = mesh.add_host("new")
    new.run(f"mkdir -p {BACKUP}")
    for file in vm.path(BACKUP).iterdir():
        new.path(f"{BACKUP}/{file.name}").write_bytes(file.read_bytes())
    new.write(KEYS, vm.path(KEYS).read_text())
    new.write("/etc/weft/server.toml", f'bind = "{new.address}"\ninit = true\n', 0o644)
    new.run(typed(RECOVERY, "Restore into new servers")[0])
    vm.run(f"weft join {new.address}")
    assert mesh.weft("kv get kept").strip() == "yes"
    vm.run("weft services register --name web --port 80 --token-file team.token")
    new.run(by_hand)
    mesh.until(lambda: not mesh.problems(), "doctor finds nothing")
