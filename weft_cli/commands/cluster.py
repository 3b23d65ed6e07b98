"""`weft cluster`: the names that `--cluster` takes."""

from pathlib import Path

import click

from weft.api_client import cluster_store
from weft.api_client.client import ApiClient
from weft.kernel.files import read_certificates, read_token

from ..views.output import report, show, takes_format

_FILE = click.Path(path_type=Path)


@click.group()
def command() -> None:
    """Name the clusters that --cluster selects.

    The names are stored in clusters.json, beside the file of `weft login`. These commands contact no cluster.
    """


@command.command()
@click.argument("name")
@click.option("--http-addr", required=True, metavar="URL", help="Its HTTP API, such as https://HOST:8501.")
@click.option("--ca-file", type=_FILE, metavar="FILE", help="Root certificate of its HTTPS certificate.")
@click.option("--token-file", type=_FILE, metavar="FILE", help="Read its ACL token from FILE at each use.")
@click.option("--login-at", default="", metavar="NAME", help="Use your login from the cluster NAME.")
def write(name: str, http_addr: str, ca_file: Path | None, token_file: Path | None, login_at: str) -> None:
    """Add a cluster, or replace all of its settings."""
    if not cluster_store.NAME.fullmatch(name):
        raise click.UsageError("NAME: use up to 63 letters, digits, and inner '-', '_' and '.'")
    if token_file and login_at:
        raise click.UsageError("specify --token-file or --login-at, not both")
    address = ApiClient(http_addr).registry
    if ca_file:
        if not address.startswith("https://"):
            raise click.UsageError(f"--ca-file has no effect on {address}; begin --http-addr with https://")
        read_certificates(ca_file, "--ca-file")
    if token_file:
        read_token(token_file)
    cluster = cluster_store.Cluster(address, _stored_path(ca_file), _stored_path(token_file), login_at)
    clusters = cluster_store.read()
    if has_changed := clusters.get(name) != cluster:
        cluster_store.write(clusters | {name: cluster})
    report(f"Cluster {name} is at {address}", has_changed=has_changed)


def _stored_path(path: Path | None) -> str:
    if path and not path.is_file():
        raise click.UsageError(f"{path} must be a regular file, because later commands read it again")
    return str(path.absolute()) if path else ""


@command.command("list")
@takes_format
def list_clusters(form: str) -> None:
    """List the named clusters."""
    rows = [(name, *cluster) for name, cluster in cluster_store.read().items()]
    keys = "Name", "Address", "CAFile", "TokenFile", "LoginAt"
    document = [dict(zip(keys, row, strict=True)) for row in rows]
    show(form, document, ("Name", "Address", "CA file", "Token file", "Login at"), rows, "no clusters")


@command.command()
@click.argument("name")
def delete(name: str) -> None:
    """Forget a cluster's name. The cluster and your login there stay."""
    clusters = cluster_store.read()
    if has_changed := clusters.pop(name, None) is not None:
        cluster_store.write(clusters)
    report(f"Deleted: {name}" if has_changed else f"No cluster is named {name}", has_changed=has_changed)
