"""`weft server --init` and `--join-file`: creates a cluster's certificates, keys and tokens."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import structlog
from click.decorators import FC

from weft.kernel.clock import utc_now
from weft.kernel.errors import WeftError
from weft.kernel.files import read_certificates

from ..views.output import say

if TYPE_CHECKING:
    from registry.processes.cluster_init import OwnKeys
    from registry.processes.server import Registry

RENEW_LOOK_S = 5.0  # a clock may jump at any time
TLS_FILES = ("tls_ca", "tls_cert", "tls_key")
MAY_BE_BLANK = (*TLS_FILES, "join_file")
BLANK = "\n"  # the systemd units pass this content in place of a missing file

log = structlog.get_logger(__name__)


def founding_options(function: FC) -> FC:
    init = click.option(
        "--init",
        is_flag=True,
        help="Start a new cluster. At its first start, the server creates certificates, keys, a "
        "management token and join files in the data directory.",
    )
    join = click.option(
        "--join-file",
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="Join a cluster with a token from `weft join-token create --server`, or with a server's "
        "`servers.join`. Needed at the first start only.",
    )
    share = click.option(
        "--share-dir",
        type=click.Path(path_type=Path),
        metavar="DIR",
        help="With --init: also write ca.pem and services.token to DIR. `weft run` uses them to register "
        "services from other machines and containers.",
    )
    return init(join(share(function)))


def with_own_keys(given: dict[str, Any]) -> "tuple[dict[str, Any], OwnKeys | None]":
    """Completes the options with the keys in the data directory, which it creates if needed.
    Raises UsageError, and the errors of `own_keys`.
    """
    given = {**given, **{name: None for name in MAY_BE_BLANK if _is_blank(given[name])}}
    if given["share_dir"] and not given["init"]:
        raise click.UsageError("--share-dir needs --init: give both")
    lacking = [f"--{name.replace('_', '-')}" for name in TLS_FILES if given[name] is None]
    if len(lacking) < len(TLS_FILES):
        if given["init"] or given["join_file"]:
            raise click.UsageError(
                "--init and --join-file make the certificate: leave out --tls-ca, --tls-cert and --tls-key"
            )
        if lacking:
            raise click.UsageError(
                f"Missing option {' and '.join(lacking)}: a server needs all three TLS files"
            )
        return {**given, "datacenter": given["datacenter"] or _certified_datacenter(given["tls_cert"])}, None
    own = _own_keys(given)
    if own is None:
        raise click.UsageError(
            "give --init for a new cluster, --join-file for an existing one, or --tls-ca, --tls-cert and "
            "--tls-key"
        )
    if given["share_dir"]:
        own.share(given["share_dir"])
    made = {"tls_ca": own.root, "tls_cert": own.certificate, "tls_key": own.key}
    if given["operator_key_file"] is None:
        made["operator_key_file"] = own.operator
    if given["management_token"] is None and given["management_token_file"] is None:
        made["management_token_file"] = own.management
    found = {**given, **made, "datacenter": own.shared.datacenter}
    if given["consensus"]:  # servers find each other through etcd
        return found, own
    found["retry_join"] = given["retry_join"] or own.shared.servers
    if own.may_found:
        found["retry_join"] = tuple(dict.fromkeys((*given["retry_join"], *own.shared.servers)))
        found["bootstrap_expect"] = given["bootstrap_expect"] or 1
    return found, own


def _certified_datacenter(certificate: Path) -> str:
    """The datacenter that a server's certificate names, unless it names several."""
    from cryptography import x509

    from registry.processes.cluster_init import DATACENTER_DEFAULT
    from registry.replica.peer_tls import dns_names
    from weft.kernel.peers import server_name

    try:
        names = dns_names(x509.load_pem_x509_certificates(read_certificates(certificate, "--tls-cert"))[0])
    except (WeftError, ValueError):  # the server reports a bad file later
        return DATACENTER_DEFAULT
    named = [it for name in names if name == server_name(it := name.partition(".")[2].rpartition(".")[0])]
    return named[0] if len(named) == 1 else DATACENTER_DEFAULT


def _is_blank(path: Path | None) -> bool:
    return path is not None and path.is_file() and path.stat().st_size <= len(BLANK)


def _own_keys(given: Mapping[str, Any]) -> "OwnKeys | None":
    import ipaddress

    from registry.host import machine_name
    from registry.processes.cluster_init import own_keys

    reached = given["advertise"] or given["bind"]
    shown = f"[{reached}]" if ":" in reached else reached
    hosts = [it for it in (reached, given["client_address"], machine_name()) if it]
    anywhere = {str(ipaddress.IPv4Address(0)), str(ipaddress.IPv6Address(0))}
    return own_keys(
        given["data_dir"],
        given["datacenter"],
        f"{shown}:{given['server_port']}",
        [host for host in hosts if host not in anywhere],
        init=given["init"],
        join_file=given["join_file"],
    )


def tend(own: "OwnKeys", tell: "Callable[[Registry], None]") -> "Callable[[Registry], None]":
    """Wraps `announce` so that it also starts certificate renewal, and lists a new cluster's files."""

    def told(registry: "Registry") -> None:
        tell(registry)
        registry.tasks.spawn(_renew(own), "the server's certificate")
        if files := registry.secrets.files:
            registry.tasks.spawn(_tell_of_files(own, files.is_founded), "the files of a new cluster")

    return told


async def _renew(own: "OwnKeys") -> None:
    said = ""
    while True:
        await asyncio.sleep(RENEW_LOOK_S)
        try:
            await asyncio.to_thread(own.renew, utc_now())
        except WeftError as error:
            if said != str(error):
                log.error("the server's certificate is not renewed", reason=str(error))
            said = str(error)


async def _tell_of_files(own: "OwnKeys", is_founded: asyncio.Event) -> None:
    await is_founded.wait()
    say(
        f"this cluster is new: {own.management} has all permissions, {own.servers_file} lets "
        f"more servers join, {own.agents_file} lets agents join, {own.services_file} registers services"
    )
