"""`weft server --init` and `--join-file`: creates a cluster's certificates, keys and tokens."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import structlog
from click.decorators import FC

from weft.kernel.addresses import join_host_port
from weft.kernel.errors import WeftError
from weft.kernel.files import read_certificates

from ..views.output import say

if TYPE_CHECKING:
    from registry.processes.cluster_init import ManagedKeys
    from registry.processes.server import Registry

# How often to check whether the certificate needs renewal. Short, because the clock may jump forward.
RENEW_POLL_S = 5.0
TLS_FILES = ("tls_ca", "tls_cert", "tls_key")
MAY_BE_BLANK = (*TLS_FILES, "join_file")
BLANK = "\n"  # the systemd units pass this content in place of a missing file

log = structlog.get_logger(__name__)


def init_options(function: FC) -> FC:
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
        help="With --init, for containers on one host: write ca.pem and services.token to DIR. That token "
        "can act as any service. The server creates it once, and not again after you delete it.",
    )
    return init(join(share(function)))


def with_generated_keys(params: dict[str, Any]) -> tuple[dict[str, Any], ManagedKeys | None]:
    """Fills in the TLS, key and token options from the data directory, creating the files if needed. Raises
    UsageError, and the errors of `load_managed_keys`."""
    params = {**params, **{name: None for name in MAY_BE_BLANK if _is_blank(params[name])}}
    if params["share_dir"] and not params["init"]:
        raise click.UsageError("--share-dir requires --init")
    lacking = [f"--{name.replace('_', '-')}" for name in TLS_FILES if params[name] is None]
    if len(lacking) < len(TLS_FILES):
        if params["init"] or params["join_file"]:
            raise click.UsageError(
                "--init and --join-file create the certificate: omit --tls-ca, --tls-cert and --tls-key"
            )
        if lacking:
            raise click.UsageError(
                f"Missing option {' and '.join(lacking)}: a server needs all three TLS files"
            )
        datacenter = params["datacenter"] or _datacenter_from_certificate(params["tls_cert"])
        return {**params, "datacenter": datacenter}, None
    own = _load_or_create_keys(params)
    if own is None:
        raise click.UsageError(
            "specify --init for a new cluster, --join-file for an existing one, or --tls-ca, --tls-cert and "
            "--tls-key"
        )
    if params["share_dir"]:
        own.copy_to_shared_dir(params["share_dir"])
    paths = {"tls_ca": own.root, "tls_cert": own.certificate, "tls_key": own.key}
    if params["operator_key_file"] is None:
        paths["operator_key_file"] = own.operator
    if params["management_token"] is None and params["management_token_file"] is None:
        paths["management_token_file"] = own.management
    completed = {**params, **paths, "datacenter": own.shared.datacenter}
    if params["consensus"]:  # servers find each other through etcd
        return completed, own
    completed["retry_join"] = params["retry_join"] or own.shared.servers
    if own.may_found:
        completed["retry_join"] = tuple(dict.fromkeys((*params["retry_join"], *own.shared.servers)))
        completed["bootstrap_expect"] = params["bootstrap_expect"] or 1
    return completed, own


def _datacenter_from_certificate(certificate: Path) -> str:
    from cryptography import x509

    from registry.processes.cluster_init import DATACENTER_DEFAULT
    from registry.replica.peer_tls import dns_names
    from weft.protocol.peers import server_name

    try:
        names = dns_names(x509.load_pem_x509_certificates(read_certificates(certificate, "--tls-cert"))[0])
    except WeftError, ValueError:  # the server reports a bad file later
        return DATACENTER_DEFAULT
    named = [
        datacenter
        for name in names
        if name == server_name(datacenter := name.partition(".")[2].rpartition(".")[0])
    ]
    return named[0] if len(named) == 1 else DATACENTER_DEFAULT


def _is_blank(path: Path | None) -> bool:
    return path is not None and path.is_file() and path.stat().st_size <= len(BLANK)


def _load_or_create_keys(params: Mapping[str, Any]) -> ManagedKeys | None:
    import ipaddress

    from registry.host import machine_name
    from registry.processes.cluster_init import load_managed_keys

    reached = params["advertise"] or params["bind"]
    hosts = [host for host in (reached, params["client_address"], machine_name()) if host]
    anywhere = {str(ipaddress.IPv4Address(0)), str(ipaddress.IPv6Address(0))}
    return load_managed_keys(
        params["data_dir"],
        params["datacenter"],
        join_host_port(reached, params["server_port"]),
        [host for host in hosts if host not in anywhere],
        init=params["init"],
        join_file=params["join_file"],
    )


def with_certificate_renewal(
    own: ManagedKeys, announce: Callable[[Registry], None]
) -> Callable[[Registry], None]:
    """Wraps the server's start-up callback `announce`, so that it also starts renewing the certificate.

    For a new cluster, the wrapper also prints the list of generated files.
    """

    def on_start(registry: Registry) -> None:
        announce(registry)
        registry.tasks.spawn_loop(partial(_renew_certificate_loop, registry), "the server's certificate")
        if files := registry.secrets.files:
            registry.tasks.spawn(_print_cluster_files(own, files.is_founded), "the files of a new cluster")

    return on_start


async def _renew_certificate_loop(registry: Registry) -> None:
    last_error = ""
    while True:
        await asyncio.sleep(RENEW_POLL_S)
        try:
            await registry.secrets.renew_certificate()
        except WeftError as error:
            if last_error != str(error):
                log.error("failed to renew the server's certificate", error=str(error))
            last_error = str(error)


async def _print_cluster_files(own: ManagedKeys, is_founded: asyncio.Event) -> None:
    await is_founded.wait()
    say(
        f"this cluster is new: {own.management} has all permissions, and {own.servers_file} lets more "
        "servers join; admit a machine with: weft join-token create --node NODE --service NAME"
    )
