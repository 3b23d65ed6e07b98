"""`weft snapshot`: saves, inspects and restores the cluster's state."""

import io
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import click

from weft.answers.operator import NamedSecret, Restored
from weft.api_client.client import TRANSFER_TIMEOUT_S, ApiClient, ApiError
from weft.host.disk import check_room
from weft.kernel.codes import Code
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import atomic_write
from weft.kernel.timestamps import rfc3339

from ..client.api_options import api_options
from ..client.enforcement import enforced_option
from ..client.writes import write
from ..options.changes import accept_option
from ..views.output import say, show, show_result, takes_format
from ..views.progress import working

PATH = "/v1/snapshot"
LOST_SHOWN = 10  # of each kind
STALE_WARNING = (
    "warning: no leader has confirmed this state, so it may lack the newest writes; run: weft doctor"
)


@click.group()
def command() -> None:
    """Save, inspect and restore the cluster's state.

    A snapshot holds no secret in plain text. It stores credentials as digests. The operator key
    (--ca-key-file or WEFT_CA_KEY) encrypts the CA's key, so a restored cluster needs the same one.
    """


@command.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--stale", is_flag=True, help="Take the snapshot from this server even when there is no leader."
)
@api_options
@takes_format
@working("Saving the snapshot")
def save(api: ApiClient, form: str, file: Path, stale: bool) -> None:
    """Write a snapshot to FILE. The file appears only when it is complete and verified."""
    from registry.backup.archive import read_archive

    with atomic_write(file) as out:
        try:
            content = b"".join(api.download(PATH, {"stale": ""} if stale else {}))
        except ApiError as refusal:
            if stale or not refusal.has_code(Code.NO_LEADER):
                raise
            raise ApiError(
                refusal.status, f"{refusal.text}; add --stale to save this server's state"
            ) from None
        with read_archive(io.BytesIO(content)) as archive:
            meta = archive.meta
        check_room(file.parent, len(content) + meta.size)
        out.write(content)
    if is_stale(api) and not stale:
        say(STALE_WARNING, err=True)
    document = {"File": str(file), "Index": meta.index}
    show_result(form, document, f"Saved and verified: {file}, index {meta.index}")


@command.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--replace-cluster",
    is_flag=True,
    help="Restore even if FILE comes from another cluster and this cluster is in use. The snapshot "
    "replaces the trust domain, tokens, agents and services.",
)
@accept_option()
@click.option(
    "--revive-secrets",
    is_flag=True,
    help="Bring back all tokens, credentials, join tokens and agents that were revoked after the snapshot. "
    "The command first lists them.",
)
@enforced_option
@api_options
@takes_format
@working("Restoring the snapshot")
def restore(api: ApiClient, form: str, file: Path, accept: tuple[str, ...], **consents: bool) -> None:
    """Replace the cluster's state with the snapshot in FILE.

    Changes since the snapshot are undone, except to servers, peerings and machines' allowlists, and a
    server keeps the replaced state as a file. Newer tokens are deleted, except your own, and revoked
    secrets stay revoked. The servers refuse a snapshot that would widen access or remove an instance,
    until --accept has the id of that refusal. New servers know of no revocation or denial.
    The servers need the operator key (--ca-key-file or WEFT_CA_KEY) of the cluster that saved it.
    """
    query = {"report": "", **{name.replace("_", "-"): "" for name, is_given in consents.items() if is_given}}
    with _open_snapshot(file) as content:
        archive = content.read()
    api = api.fresh_copy(TRANSFER_TIMEOUT_S)
    report: Restored | None = write(api, "PUT", PATH, {**query, "accept": accept}, raw=archive)["Result"]
    show_result(form, {"File": str(file), **(report or {})}, f"Restored: {file}", *_describe_way_back(report))
    for line in _describe_access(report):
        say(line, err=True)


def _describe_way_back(report: Restored | None) -> Iterator[str]:
    if report and (copy := report.get("ReplacedFile")):
        flag = "--revive-secrets" if report["Known"] else "--replace-cluster"
        yield f"The replaced state is saved on the server {report['Server']}. To return to it, run there:"
        yield f"  weft snapshot restore {shlex.quote(copy)} {flag}"


def _describe_access(report: Restored | None) -> Iterator[str]:
    if not (report and report["Known"] and "Widened" in report):
        yield (
            "warning: denials since the snapshot are undone. Secrets that were revoked after the snapshot "
            "work again: tokens, management tokens, join tokens, credentials and agents. This cluster cannot "
            "name them all; revoke them again. It cannot revoke certificates that are newer than the "
            "snapshot; deny their services, or replace the root with `weft ca rotate`"
        )
    if not report:
        return
    if report["Revived"]:
        yield "revoked secrets that work again:"
        yield from map(_describe_secret, report["Revived"])
    if left := report["Count"] - len(report["Revived"]):
        yield f"  and {left} more"
    if revoked := report.get("StillRevoked"):
        yield "secrets of the snapshot that stay revoked, unless you restore with --revive-secrets:"
        yield from map(_describe_secret, revoked)
    if lost := report.get("Lost"):
        yield "removed by the restore (an instance that has lost its token is out of service):"
        yield from _describe_lost(lost)


def _describe_lost(lost: list[NamedSecret]) -> Iterator[str]:
    for kind in dict.fromkeys(secret["Kind"] for secret in lost):
        of_kind = [secret for secret in lost if secret["Kind"] == kind]
        yield from map(_describe_secret, of_kind[:LOST_SHOWN])
        if hidden := of_kind[LOST_SHOWN:]:
            yield f"  and {len(hidden)} more"


def _describe_secret(secret: NamedSecret) -> str:
    description = secret["Description"]
    return f"  {secret['Kind']} {secret['Name']}" + (f" ({description})" if description else "")


def is_stale(api: ApiClient) -> bool:
    """Whether the newest answer came from a server that could not confirm its state with a leader."""
    return api.response_headers.get("X-Consul-Effective-Consistency") == "stale"


@command.command()
@click.argument("file", type=click.Path(path_type=Path))
@takes_format
@working("Reading the snapshot")
def inspect(form: str, file: Path) -> None:
    """Verify FILE and summarise its content."""
    from registry.backup.archive import read_archive
    from registry.catalog.snapshot import count_rows

    with _open_snapshot(file) as content, read_archive(content) as archive:
        meta = archive.meta
        kinds = count_rows(archive.records())
    document = {
        "Index": meta.index,
        "Term": meta.term,
        "Datacenter": meta.datacenter,
        "ClusterID": meta.cluster_id,
        "TrustDomain": meta.trust_domain,
        "Weft": meta.weft,
        "Created": rfc3339(meta.created_ms / 1000, zone="+00:00"),
        "Size": meta.size,
        "Rows": kinds,
    }
    rows = [(name, value) for name, value in document.items() if name != "Rows"]
    rows += [(f"  {kind}", number) for kind, number in kinds.items()]
    show(form, document, ("Snapshot", ""), rows)


def _open_snapshot(file: Path) -> IO[bytes]:
    try:
        return file.open("rb")
    except OSError as error:
        raise EnvironmentProblem(f"{file}: cannot be read ({error.strerror}); check the path") from error
