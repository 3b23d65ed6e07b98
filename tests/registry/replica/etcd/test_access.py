"""TLS and sign-in to a real etcd, and one clear line for whoever may not come in."""

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.health import read_service_nodes
from registry.catalog.tables.services import read_service_names, watch_service
from registry.errors import NotReady
from registry.replica.etcd.engine import EtcdLog, open_etcd
from registry.replica.etcd.errors import EtcdDenied, EtcdUnreachable
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.control_plane.cluster import peer_tls
from tests.support.other_programs.etcd import EtcdCluster, running_etcd
from tests.support.plugins import external_programs

pytestmark = [pytest.mark.peer("etcd"), pytest.mark.peer("etcdctl"), pytest.mark.usefixtures("each_etcd")]
USERS = {"root": "root", "weft": "weft", "other": "other"}  # user -> role


@dataclass
class Guarded:
    """An etcd that takes only certificates of `ca`, and users with a password."""

    etcd: EtcdCluster
    files: Path

    def url(self, prefix: str = "weft", user: str = "weft", password: str = "", ca: str = "ca") -> str:
        path = self.files / f"password-{password or user}"
        path.write_text(password or f"{user}-secret")
        path.chmod(0o600)
        query = f"?ca={self.files}/{ca}&cert={self.files}/cert&key={self.files}/key&password-file={path}"
        return self.etcd.url(prefix, query, "etcds", f"{user}@")

    def ctl(self, *arguments: str) -> None:
        flags = [f"--{flag}={self.files}/{name}" for flag, name in _CTL.items()]
        subprocess.run(
            [
                external_programs.require("etcdctl"),
                f"--endpoints={self.etcd.members[0].client}",
                *flags,
                *arguments,
            ],
            env={"ETCDCTL_API": "3"},
            check=True,
            capture_output=True,
            timeout=20,
        )


_CTL = {"cacert": "ca", "cert": "cert", "key": "key"}


@pytest.fixture(scope="module")
def guarded(each_etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    files = tmp_path_factory.mktemp("pki")
    for prefix, issue in (("", peer_tls()), ("foreign-", peer_tls())):
        made = issue("127.0.0.1")
        for name, text in (("ca", made.roots_pem), ("cert", made.chain_pem), ("key", made.key_pem)):
            (files / f"{prefix}{name}").write_bytes(text)
            (files / f"{prefix}{name}").chmod(0o600)
    options = (
        *("--cert-file", f"{files}/cert", "--key-file", f"{files}/key"),
        *("--trusted-ca-file", f"{files}/ca", "--client-cert-auth"),
    )
    with running_etcd(tmp_path_factory.mktemp("etcd"), options=options) as etcd:
        found = Guarded(etcd, files)
        for user, role in USERS.items():
            found.ctl("user", "add", f"{user}:{user}-secret")
            found.ctl("role", "add", role)
            found.ctl("user", "grant-role", user, role)
        found.ctl("role", "grant-permission", "weft", "readwrite", "weft/", "--prefix=true")
        found.ctl("auth", "enable")
        yield found


async def _open(url: str) -> EtcdLog:
    return await open_etcd(url, address="127.0.0.1:8300", outage_timeout_s=5.0)


async def test_user_with_prefix_permission_can_use_log(guarded: Guarded) -> None:
    log = await _open(guarded.url())
    try:
        await log.propose(register(stamp(), node(), [service("web")]))
        await log._snapshots.write(log.view(), 2, log._leader_lease.epoch, True)
        assert log.status().is_leader
        other = await _open(guarded.url())
        waiting = other.wait([watch_service("web")], 1, 20.0)
        await log.propose(deregister_services(stamp(), "n1", ["web"]))
        await waiting  # watching takes the same rights
        assert not read_service_nodes(other.view(), "web").rows
        await other.close()
        log._etcd._token = "expired"  # etcd forgets a token after some minutes without use
        await log.propose(register(stamp(), node(), [service("db")]))
        assert set(read_service_names(log.view()).rows) == {"db"}
    finally:
        await log.close()


async def test_missing_compaction_permission_is_logged_at_startup(guarded: Guarded, each_etcd: str) -> None:
    """Debian's etcd lets everybody compact; newer ones ask for the role root."""
    told: dict[str, list[str]] = {}
    for user in ("weft", "root"):
        with capture_logs() as logs:
            await (await _open(guarded.url(user=user))).close()
        told[user] = [line["error"] for line in logs if line["log_level"] == "warning"]
    refused = ["etcd does not let user 'weft' compact its history"] if each_etcd == "current" else []
    assert told == {"weft": refused, "root": []}


async def test_version_check_is_skipped_when_etcd_denies_it(
    guarded: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first of etcd 3.6 tell it to nobody but the role root."""

    async def version(_etcd: object) -> tuple[int, ...]:
        raise EtcdDenied("permission denied")

    monkeypatch.setattr("registry.replica.etcd.client.Etcd.version", version)
    log = await _open(guarded.url())
    assert log.status().is_leader
    await log.close()
    with pytest.raises(EtcdDenied, match="authentication failed"):
        await _open(guarded.url(password="guess"))


async def test_a_wrong_password_is_refused(guarded: Guarded) -> None:
    with pytest.raises(EtcdDenied, match=r"refuses user 'weft'.*check the name and password-file") as refused:
        await _open(guarded.url(password="guess"))
    assert "guess" not in str(refused.value)


async def test_a_user_without_rights_on_the_prefix_is_refused(guarded: Guarded) -> None:
    for url in (guarded.url("elsewhere"), guarded.url(user="other")):
        with pytest.raises(EtcdDenied, match="readwrite on the prefix"):
            await _open(url)


async def test_etcd_with_untrusted_certificate_is_rejected(guarded: Guarded) -> None:
    with pytest.raises(EtcdUnreachable, match="does not answer"):
        await open_etcd(guarded.url(ca="foreign-ca"), address="127.0.0.1:8300", outage_timeout_s=0.5)


async def test_etcd_with_auth_rejects_server_without_credentials(guarded: Guarded) -> None:
    query = "".join(
        f"{'&' if name != 'ca' else '?'}{name}={guarded.files}/{name}" for name in ("ca", "cert", "key")
    )
    with pytest.raises(NotReady, match="refuses this server"):
        await _open(guarded.etcd.url("weft", query, "etcds"))
