"""`weft machine`: the allowlist of services that each machine may run, and their node-local tokens."""

import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from weft.answers.operator import Machine, MachineChange
from weft.api_client import local_secret
from weft.api_client.client import ApiClient
from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import atomic_write, read_bounded
from weft.protocol.node_names import find_node

from ..client.api_options import api_options, reject_cluster_flag
from ..client.enforcement import enforced_option
from ..client.writes import write
from ..options.machine_list import gateway_option, parse_entries
from ..views.output import report, show, show_result, takes_format

EPILOG = """
\b
With the management token, on any machine:
  weft machine add vm1 orders

\b
Then as root on vm1, without a token:
  weft enable orders --port 9001
"""

_services_argument = click.argument("services", nargs=-1, metavar="[SERVICE...]")


@click.group(epilog=EPILOG)
def command() -> None:
    """Manage the services that each machine may run.

    Root on a machine runs the services and gateways on its allowlist without a token. A machine gets its
    first allowlist from `weft join-token create --service`.
    """


@command.command("list")
@click.argument("node", default="", metavar="[NODE]")
@api_options
@takes_format
def list_(api: ApiClient, form: str, node: str) -> None:
    """List the agents that have joined and the servers, or only NODE, with what each may run."""
    machines: list[Machine] = api.get("/v1/operator/machines")
    if node:
        node = find_node(node, {row["Node"] for row in machines})
        machines = [row for row in machines if row["Node"] == node]
        if not machines:
            raise click.ClickException(f"no agent has joined as {node}, and no server has that name")
    rows = [(row["Node"], "server" if row["Server"] else "agent", _listed(row)) for row in machines]
    show(form, machines, ("Node", "Type", "May run"), rows, "no machines")


@command.command()
@click.argument("node")
@_services_argument
@gateway_option
@api_options
@takes_format
def add(api: ApiClient, form: str, node: str, services: tuple[str, ...], gateways: tuple[str, ...]) -> None:
    """Let the machine NODE run further services or gateways.

    Their instances that were registered on NODE then belong to the machine, and no token's deletion ends
    them. The command needs `acl = "write"`. If nothing differs, it prints the line `unchanged`.
    """
    _change(api, form, node, {"Add": _require_entries(services, gateways)})


@command.command()
@click.argument("node")
@_services_argument
@gateway_option
@enforced_option
@api_options
@takes_format
def remove(
    api: ApiClient, form: str, node: str, services: tuple[str, ...], gateways: tuple[str, ...]
) -> None:
    """Take services or gateways off the allowlist of NODE, and revoke their instances there.

    Their open calls fail, so run `weft disable` on NODE first unless you distrust it. Their local secrets end
    for good. The command needs `acl = "write"`. A repeat prints the line `unchanged`. It exits with 1 if a
    name was not on the allowlist lately, or if an instance has a token with which it registers again.
    """
    change = _change(api, form, node, {"Remove": _require_entries(services, gateways)})
    if tokens := change["WorkingTokens"]:
        commands = "; ".join(f"weft acl token delete --revoke-credentials {token}" for token in tokens)
        raise click.ClickException(
            f"the list has changed, but these instances have a token of their own, and register again; to "
            f"revoke them, and all else that the token has obtained: {commands}"
        )
    if unknown := change.get("Unknown"):
        raise click.ClickException(
            f"the list of {node} lacks {', '.join(unknown)}; it has: {_listed(change)}"
        )


@command.command()
@click.argument("service", required=False, metavar="[SERVICE]")
@gateway_option
@click.option(
    "--user",
    metavar="USER",
    help=f"Store the secret for this user in {local_secret.USERS}, where the user's commands find it.",
)
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the secret to FILE, with mode 0600, instead of printing it.",
)
@api_options
@takes_format
def token(
    api: ApiClient,
    form: str,
    service: str | None,
    gateways: tuple[str, ...],
    user: str | None,
    out: Path | None,
) -> None:
    """Give out the local secret of a service or gateway on this machine's allowlist. Needs root, no token.

    The secret is used like a token, but works only on this machine, and only while the allowlist has the
    service. It runs instances of the service here, and reads services and nodes.

    \b
      weft machine token orders --user deploy
      weft machine token --gateway mesh --out /etc/weft/gateways/mesh.token
    """
    from weft_instance.redirect.machine import lookup_user

    entries = parse_entries([] if service is None else [service], gateways, "SERVICE")
    if len(entries) != 1:
        raise click.UsageError("specify one SERVICE or one --gateway")
    if user is not None and out:
        raise click.UsageError("specify --user or --out, not both")
    entry = entries[0]
    uid = None if user is None else lookup_user(user).pw_uid
    if uid is not None and os.geteuid() != 0:
        raise EnvironmentProblem("only root may give a secret to a user: run this with sudo")
    local = local_secret.find(reject_cluster_flag(api), entry)
    if not local.secret:
        raise EnvironmentProblem(
            f"{entry} has no local secret here: "
            + (local.remedy or "run this on a machine whose agent has joined a cluster with access control")
        )
    path = out if uid is None else local_secret.user_file(uid, entry)
    if path is None:
        show_result(form, {"Service": entry, "SecretID": local.secret}, local.secret)
        return
    has_changed = _write_secret(path, local.secret, os.geteuid() if uid is None else uid)
    facts = {"Service": entry, "File": str(path)}
    report(f"The local secret of {entry} is in {path}", has_changed=has_changed, form=form, facts=facts)


def _require_entries(services: Sequence[str], gateways: Sequence[str]) -> list[str]:
    entries = parse_entries(services, gateways, "SERVICE")
    if not entries:
        raise click.UsageError("specify a SERVICE or --gateway")
    return entries


def _change(api: ApiClient, form: str, node: str, body: dict[str, list[str]]) -> MachineChange:
    change: MachineChange = write(api, "PUT", f"/v1/operator/machine/{node}", None, body)["Result"]
    lines = [f"Revoked: {key}" for key in change["Revoked"]]
    lines.append(f"{change['Node']} may run: {_listed(change)}")
    report(*lines, has_changed=change["Changed"], form=form, facts=change)
    return change


def _listed(machine: Machine) -> str:
    return ", ".join(machine["Services"]) or "-"


def _write_secret(path: Path, secret: str, uid: int) -> bool:
    """Makes `path` a file that only `uid` may read. Returns whether it differed. Raises EnvironmentProblem.

    A link at `path` is replaced, and never followed.
    """
    data = f"{secret}\n".encode()
    with suppress(OSError, ConfigError):
        found = path.lstat()
        is_private = found.st_mode == stat.S_IFREG | 0o600 and found.st_uid == uid
        if is_private and read_bounded(path, str(path)) == data:
            return False
    umask = os.umask(0o022)  # a named user must reach the file
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise EnvironmentProblem(f"failed to create {path.parent} ({error.strerror})") from error
    finally:
        os.umask(umask)
    with atomic_write(path) as file:
        os.fchown(file.fileno(), uid, -1)
        file.write(data)
    return True
