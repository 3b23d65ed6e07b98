"""`weft gateway token`: creates the ACL token that a gateway runs with."""

from pathlib import Path

import click

from weft.kernel.errors import EnvironmentProblem, UsageError

from ..client.api import ApiClient, takes_address
from ..options.redirect import service_name
from ..views.output import show_result, takes_format

# Command -> its kind in the catalog, and its right on `mesh`.
_ROLES = {
    "mesh": ("mesh-gateway", 'mesh = "write"\n'),
    "ingress": ("ingress-gateway", 'mesh = "read"\n'),
    "egress": ("terminating-gateway", ""),
}
_READS = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
_POLICY_NAME_CHARS_MAX = 128


@click.command()
@click.argument("role", type=click.Choice(list(_ROLES)))
@click.option("--service", default="", metavar="NAME", help="The gateway's name.  [default: its kind]")
@click.option("--api", "is_api", is_flag=True, help="Create the token for `weft gateway ingress --api`.")
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the token to FILE, with mode 0600, instead of printing it.",
)
@takes_format
@takes_address
def token(api: ApiClient, form: str, role: str, service: str, is_api: bool, out: Path | None) -> None:
    """Create the token for a gateway. Its replicas may share it.

    The token may register this gateway and read the catalog. The command needs `acl = "write"`.
    """
    from weft.kernel.files import write_private

    if is_api and role != "ingress":
        raise click.UsageError("--api goes with ingress")
    kind, mesh = _ROLES[role]
    service = service_name(service or ("api-gateway" if is_api else kind))
    about = f"{role} gateway {service}"
    name = f"gateway-{role}-{service.replace('.', '_')}"[:_POLICY_NAME_CHARS_MAX]
    _ensure_policy(api, name, about, f'{mesh}service "{service}" {{ policy = "write" }}\n{_READS}')
    row = api.call("PUT", "/v1/acl/token", None, {"Description": about, "Policies": [{"Name": name}]})
    if out is None:
        show_result(form, {it: row[it] for it in ("AccessorID", "SecretID")}, row["SecretID"])
        return
    try:
        write_private(out, f"{row['SecretID']}\n".encode())
    except EnvironmentProblem:
        api.call("DELETE", f"/v1/acl/token/{row['AccessorID']}")
        raise
    message = f"Wrote {out}: token {row['AccessorID']} for the {about}"
    show_result(form, {"AccessorID": row["AccessorID"], "File": str(out)}, message)


def _ensure_policy(api: ApiClient, name: str, about: str, rules: str) -> None:
    """Raises UsageError if a policy of this name has other rules."""
    if all(it["Name"] != name for it in api.get("/v1/acl/policies")):
        api.call("PUT", "/v1/acl/policy", None, {"Name": name, "Description": about, "Rules": rules})
    elif api.get(f"/v1/acl/policy/name/{name}")["Rules"] != rules:
        raise UsageError(
            f"the policy {name} has other rules than this command writes; if they are right, run: "
            f"weft acl token create --policy {name}"
        )
