"""What a writer sees when a real etcd refuses, and when its users, passwords and certificates change."""

import asyncio
import os
from pathlib import Path

import grpc
import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.services import read_service_names
from registry.errors import OutcomeUnknown
from registry.replica.etcd.engine import EtcdLog
from registry.replica.etcd.errors import EtcdDenied, RequestTooLarge
from registry.replica.peer_tls import PeerTls
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.control_plane.cluster import peer_tls
from tests.support.other_programs.etcd import EtcdCluster, Opener, running_etcd
from tests.support.waiting import until
from weft.kernel.files import write_private
from weft.pb.catalog.v1.command_pb2 import Command

pytestmark = [pytest.mark.peer("etcd"), pytest.mark.peer("etcdctl"), pytest.mark.usefixtures("each_etcd")]
ROOT = "--user=root:root-secret"


def _write(name: str, kilobytes: int = 0) -> Command:
    rows = [
        service(f"{name}-{row}", name, meta={f"k{key}": os.urandom(250).hex() for key in range(60)})
        for row in range(kilobytes // 30)
    ]
    return register(stamp(), node(), rows or [service(name)])


def _names(log: EtcdLog) -> set[str]:
    return set(read_service_names(log.view()).rows)


# Size and load


async def test_only_a_write_above_etcds_own_limit_fails(tmp_path: Path, opened: Opener) -> None:
    with running_etcd(tmp_path, options=("--max-request-bytes", "50000")) as etcd:
        log = await opened(etcd.url("weft"))
        sizes = {"a": 30, "large": 100, "b": 30, "c": 30, "huge": 700}  # gRPC refuses the last one, not etcd
        writes = (log.propose(_write(name, kilobytes)) for name, kilobytes in sizes.items())
        answers = dict(zip(sizes, await asyncio.gather(*writes, return_exceptions=True), strict=True))
        for name in ("large", "huge"):
            assert isinstance(answers[name], RequestTooLarge)
            assert "--max-request-bytes" in str(answers[name])
        assert _names(log) == {"a", "b", "c"}

        await log._write_snapshot()
        loaded = await log._snapshots.load()
        assert loaded and set(read_service_names(loaded.state).rows) == {"a", "b", "c"}


async def test_write_outlasts_a_short_overload_and_names_a_long_one(tmp_path: Path, opened: Opener) -> None:
    with running_etcd(tmp_path) as etcd:
        log = await opened(etcd.url("weft"))
        stub = log._etcd._endpoints[0].kv
        real = stub.Txn
        refusals_left = 2

        def txn(request, **options):
            nonlocal refusals_left
            if request.compare and refusals_left:
                refusals_left -= 1
                empty = grpc.aio.Metadata()
                raise grpc.aio.AioRpcError(
                    grpc.StatusCode.UNKNOWN, empty, empty, "etcdserver: too many requests"
                )
            return real(request, **options)

        stub.Txn = txn
        await log.propose(_write("web"))
        assert (refusals_left, _names(log)) == (0, {"web"})
        refusals_left = 1000
        log._outage_timeout_s = 0.3
        await log.read_index()
        with pytest.raises(OutcomeUnknown, match="etcd is overloaded"):
            await log.propose(_write("db"))


# Users


def _add_users(etcd: EtcdCluster, *flags: str) -> None:
    for user in ("root", "weft"):
        etcd.ctl(*flags, "user", "add", f"{user}:{user}-secret")
        etcd.ctl(*flags, "role", "add", user)
        etcd.ctl(*flags, "user", "grant-role", user, user)
    etcd.ctl(*flags, "role", "grant-permission", "weft", "readwrite", "weft/", "--prefix=true")


def _password_option(folder: Path, password: str = "weft-secret") -> str:
    write_private(folder / "password", password.encode())
    return f"password-file={folder}/password"


async def _assert_writes_arrive(writer: EtcdLog, watcher: EtcdLog, name: str) -> None:
    await writer.propose(_write(name))
    await until(lambda: name in _names(watcher), "the watch brings the write")


def _write_tls(folder: Path, side: str, tls: PeerTls) -> None:
    for name, content in (("ca", tls.roots_pem), ("cert", tls.chain_pem), ("key", tls.key_pem)):
        write_private(folder / f"{side}-{name}", content)


def _tls_flags(folder: Path) -> tuple[str, ...]:
    return (
        *("--cert-file", f"{folder}/etcd-cert", "--key-file", f"{folder}/etcd-key"),
        *("--trusted-ca-file", f"{folder}/etcd-ca", "--client-cert-auth"),
    )


def _tls_options(folder: Path) -> str:
    return "&".join(f"{name}={folder}/weft-{name}" for name in ("ca", "cert", "key"))


@pytest.mark.parametrize("scheme", ["etcd", "etcds"])
async def test_user_works_while_authentication_is_switched_on_and_off(
    tmp_path: Path, opened: Opener, scheme: str
) -> None:
    """Without a token, etcd takes the name in a client certificate for the user's."""
    options = ("--bcrypt-cost", "4")
    query = f"?{_password_option(tmp_path)}"
    flags = ()
    if scheme == "etcds":
        issue = peer_tls()
        for side in ("etcd", "weft"):
            _write_tls(tmp_path, side, issue("127.0.0.1"))
        options += _tls_flags(tmp_path)
        query += f"&{_tls_options(tmp_path)}"
        flags = (f"--cacert={tmp_path}/weft-ca", f"--cert={tmp_path}/weft-cert", f"--key={tmp_path}/weft-key")
    with running_etcd(tmp_path, options=options) as etcd:
        url = etcd.url("weft", query, scheme, "weft@")
        writer = await opened(url)
        watcher = await opened(url)
        await _assert_writes_arrive(writer, watcher, "before")
        await asyncio.to_thread(_add_users, etcd, *flags)
        await asyncio.to_thread(etcd.ctl, *flags, "auth", "enable")
        await _assert_writes_arrive(writer, watcher, "on")
        await asyncio.to_thread(etcd.ctl, *flags, ROOT, "auth", "disable")
        await _assert_writes_arrive(writer, watcher, "off")


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
async def test_changed_roles_and_password_need_no_restart(
    tmp_path: Path, opened: Opener, tokens: str
) -> None:
    """A JWT carries the revision of etcd's users, which any change to them outdates."""
    write_private(tmp_path / "jwt-key", b"0123456789abcdef" * 2)
    provider = f"jwt,sign-method=HS256,priv-key={tmp_path}/jwt-key" if tokens == "jwt" else tokens
    with running_etcd(tmp_path, options=("--bcrypt-cost", "4", "--auth-token", provider)) as etcd:
        _add_users(etcd)
        etcd.ctl("auth", "enable")
        log = await opened(etcd.url("weft", f"?{_password_option(tmp_path)}", user="weft@"))
        etcd.ctl(ROOT, "role", "add", "unrelated")
        await log.propose(_write("before"))

        etcd.ctl(ROOT, "user", "passwd", "weft", "--interactive=false", stdin="renewed\n")
        with pytest.raises(EtcdDenied, match="check the name and password-file"):
            await log.propose(_write("refused"))
        log._etcd.last_contact_at -= 60
        with pytest.raises(EtcdDenied, match="check the name and password-file"):
            log._check_reachable()

        _password_option(tmp_path, "renewed")
        await until(lambda: log._silence_s() < 60, "the server signs in again")
        await log.propose(_write("after"))
        assert _names(log) == {"before", "after"}


# Certificates


async def test_renewed_certificate_and_root_need_no_restart(tmp_path: Path, opened: Opener) -> None:
    issue = peer_tls()
    for side in ("etcd", "weft"):
        _write_tls(tmp_path, side, issue("127.0.0.1"))
    with running_etcd(tmp_path, options=_tls_flags(tmp_path)) as etcd:
        url = etcd.url("weft", f"?{_tls_options(tmp_path)}", "etcds")
        writer = await opened(url)
        watcher = await opened(url)

        issue = peer_tls()
        write_private(tmp_path / "weft-cert", issue("127.0.0.1").chain_pem)  # its key has not arrived yet
        etcd.kill()
        await asyncio.to_thread(etcd.restart)
        await _assert_writes_arrive(writer, watcher, "half-renewed")

        for side in ("etcd", "weft"):
            _write_tls(tmp_path, side, issue("127.0.0.1"))
        etcd.kill()
        await asyncio.to_thread(etcd.restart)
        await _assert_writes_arrive(writer, watcher, "renewed")
