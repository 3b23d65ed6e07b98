"""The commands of `weft operator` that replace a secret on all servers."""

import os
import time
import uuid
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import click

from weft.answers.operator import Secrets, ServerRoots
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.kernel.errors import Unavailable, WeftError
from weft.kernel.files import atomic_write, read_token
from weft.kernel.presence import exists

from ..client.api_options import api_options
from ..client.holdings import Holder, fetch_holdings
from ..client.wording import format_names
from ..client.writes import show_write
from ..options.changes import accept_option
from ..views.output import say, show_result, takes_format
from ..views.progress import working

STATUS = "/v1/operator/secrets"
ROTATE_TOKEN = "/v1/operator/rotate-management-token"
POLL_S = 0.2
# `rotate-key` gives up after this long without progress. That outlasts an election, and the leader
# re-encrypts 1,000 tokens a second.
STALL_S = 30.0
NEW_BACKUP = "Make a new backup: weft backup DIR --keys-file FILE"
NEXT = f"Older copies of servers.join no longer admit servers. {NEW_BACKUP}"
CA_COPIES = "your copies of ca.pem (--ca-file, WEFT_CACERT, --tls-ca, Prometheus)"


@click.command("rotate-key")
@api_options
@takes_format
def rotate_key(api: ApiClient, form: str) -> None:
    """Replace the operator key on all servers, without restarts.

    The operator key (--ca-key-file or WEFT_CA_KEY) encrypts the secrets in the log. The command returns once
    all are re-encrypted. Tokens, join tokens and older backups keep working. Offline servers catch up later.
    """
    status: Secrets = api.call("POST", "/v1/operator/rotate-key")
    ends = time.monotonic() + STALL_S
    with working("Replacing the operator key") as reword:
        while left := status["SealedByOlderKeys"]:
            reword(f"Encrypting the secrets anew: {left:,} left")
            if time.monotonic() >= ends:
                raise click.ClickException(
                    f"the operator key is now {status['OperatorKey']}, but older keys still encrypt {left} "
                    "secrets. The leader keeps trying, and its log names the cause"
                )
            time.sleep(POLL_S)
            with suppress(ApiError, Unavailable):
                status = api.get(STATUS)
            if status["SealedByOlderKeys"] < left:
                ends = time.monotonic() + STALL_S
    show_result(form, status, f"The operator key is now {status['OperatorKey']}. {NEXT}")


@click.command("rotate-server-root")
@api_options
@takes_format
def rotate_server_root(api: ApiClient, form: str) -> None:
    """Add a new root for the servers' own certificates, without restarts.

    Servers, agents, proxies and peers then trust both roots. The old one signs until retire-server-root.
    """
    roots: ServerRoots = api.call("POST", "/v1/operator/rotate-server-root")
    lines = (
        "The servers have a new root beside the old one.",
        f"Replace {CA_COPIES} with a server's keys/ca.pem, which has both.",
        f"Then run: weft operator retire-server-root{api.cluster_flag}",
    )
    show_write(form, roots, *lines, has_changed=roots["Changed"])


@click.command("retire-server-root")
@accept_option()
@api_options
@takes_format
def retire_server_root(api: ApiClient, form: str, accept: tuple[str, ...]) -> None:
    """Finish rotate-server-root: the new root signs, and nobody trusts the old one.

    It is refused while a machine, a proxy, a peer or a join token may still need the old root. Weft cannot
    see your copies of ca.pem, so replace those first.
    """
    roots: ServerRoots = api.call("POST", "/v1/operator/retire-server-root", {"accept": accept})
    lines = (
        "The servers have one root.",
        f"Replace {CA_COPIES} with a server's keys/ca.pem, so that none trusts an old root.",
        NEW_BACKUP,
    )
    show_write(form, roots, *lines, has_changed=roots["Changed"])


@click.command("rotate-management-token")
@click.option(
    "--out",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    metavar="FILE",
    help="Write the new token to FILE, mode 0600. It may be the file of the old token.",
)
@api_options
@takes_format
def rotate_management_token(api: ApiClient, form: str, out: Path) -> None:
    """Replace the management token on all servers, without restarts.

    The old token ends at once, which revokes no instance. The new token is saved in FILE.new before it is
    sent. If the command is interrupted, run it again. Each server also keeps the token in
    keys/management.token in its data directory.
    """
    out = out.resolve()
    pending = out.with_name(f"{out.name}.new")
    instances = _registered_from_elsewhere(api)
    status = _resume_rotation(api, pending) if exists(pending) else None
    if status is None:
        token = str(uuid.UUID(bytes=os.urandom(16), version=4))
        _write_token(pending, token, like=out)
        try:
            status = _rotate_to(api, token)
        except WeftError as error:
            if isinstance(error, ApiError) and error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                pending.unlink()
                raise
            raise Unavailable(
                f"{error}. The token in {pending} may already be active: run the command again"
            ) from None
    _write_token(out, read_token(pending), like=out)
    pending.unlink()
    message = f"The management token is now {status['ManagementAccessorID']}, and its secret is in {out}."
    show_result(form, status, f"{message} {NEXT}")
    if instances:
        say(
            f"warning: the old token has registered {format_names(instances)} from another machine. A "
            "`weft run` there cannot go on without it, so restart each with a token of its service",
            err=True,
        )


def _registered_from_elsewhere(api: ApiClient) -> list[str]:
    """Returns the keys of those instances. It is only advice, so an error must not stop the rotation."""
    with suppress(WeftError):
        secrets: Secrets = api.get(STATUS)
        tokens = fetch_holdings(api, Holder(secrets["ManagementAccessorID"], None, None))["Tokens"]
        return [key for token in tokens for key in token.get("FromElsewhere", ())]
    return []


def _resume_rotation(api: ApiClient, pending: Path) -> Secrets | None:
    """Finishes an interrupted rotation to the management token saved in `pending`, and returns the response.

    Returns None if that token has been revoked.
    """
    try:
        return _rotate_to(api, read_token(pending))
    except ApiError as error:
        if not error.has_code(Code.TOKEN_REVOKED):
            raise
    return None


def _rotate_to(api: ApiClient, token: str) -> Secrets:
    """Asks the servers to make `token` the management token, and returns their response.

    After a 403, retries with the new token, because an earlier request may have succeeded although its
    response was lost.
    """
    try:
        status: Secrets = api.call("POST", ROTATE_TOKEN, None, {"Token": token})
    except ApiError as refusal:
        if refusal.status != HTTPStatus.FORBIDDEN:
            raise
        try:
            status = api.with_token(token).call("POST", ROTATE_TOKEN, None, {"Token": token})
        except ApiError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise refusal from None
            raise Unavailable(str(error)) from None
    return status


def _write_token(path: Path, token: str, like: Path) -> None:
    """Writes `token` to `path`. As root, copies the owner of `like`, so that a server can read the file."""
    with atomic_write(path) as file:
        file.write(f"{token}\n".encode())
        if os.geteuid() == 0 and exists(like):
            os.fchown(file.fileno(), like.stat().st_uid, like.stat().st_gid)
