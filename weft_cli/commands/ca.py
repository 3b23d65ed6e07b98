"""`weft ca`: lists the CA's roots, changes its settings, rotates its root and installs a chain."""

import time

import click

from weft.answers.operator import CaChange, CaConfiguration, CaRequest, Roots
from weft.api_client.client import ApiClient
from weft.kernel.escape import printable

from ..client.api_options import api_options
from ..client.impact import warn_before_write, yes_option
from ..options.basic import input_label, read_file_or_stdin
from ..views.output import show, show_result, takes_format
from ..views.progress import working

CONFIGURATION = "/v1/connect/ca/configuration"
CHAIN = "/v1/connect/ca/chain"
CSR = "/v1/connect/ca/csr"
ROOTS = "/v1/connect/ca/roots"
SWITCH_TIMEOUT_S = 30.0  # a rotation takes under a second, but an election may delay it
POLL_S = 0.1


@click.group()
def command() -> None:
    """Configure the certificate authority and rotate its root."""


@command.command()
@api_options
@takes_format
def roots(api: ApiClient, form: str) -> None:
    """List the roots that the mesh trusts. The active root signs new certificates."""
    response: Roots = api.get(ROOTS)
    columns = ["Active", "ID", "Name", "NotAfter"]
    rows = [
        ["yes" if row["Active"] else "", row["ID"][:11], row["Name"], row["NotAfter"]]
        for row in response["Roots"]
    ]
    chains = [row.get("ExternalChain") for row in response["Roots"]]
    if any(chains):
        columns += ["Issuer", "ChainEnds"]
        for row, chain in zip(rows, chains, strict=True):
            row += [chain["Issuer"], chain["NotAfter"]] if chain else ["self-signed", ""]
    show(form, response, columns, rows)


@command.command("get-config")
@api_options
@takes_format
def get_config(api: ApiClient, form: str) -> None:
    """Show the CA's settings and the state of a rotation."""
    _show_config(api, form)


@command.command("set-config")
@click.option("--leaf-ttl", metavar="DURATION", help="How long a service's certificate is valid.")
@click.option("--root-ttl", metavar="DURATION", help="How long the next root is valid.")
@click.option(
    "--csr-per-second",
    type=click.IntRange(0),
    metavar="N",
    help="Signing requests per second; 0 is no limit.",
)
@yes_option
@api_options
@takes_format
def set_config(
    api: ApiClient,
    form: str,
    leaf_ttl: str | None,
    root_ttl: str | None,
    csr_per_second: int | None,
    yes: bool,
) -> None:
    """Change the given settings and keep the others. Then show all settings."""
    settings = {"LeafCertTTL": leaf_ttl, "RootCertTTL": root_ttl, "CSRMaxPerSecond": csr_per_second}
    changes = {name: value for name, value in settings.items() if value is not None}
    if leaf_ttl:
        warned = warn_before_write(api, f"leaf-ttl/{leaf_ttl}", yes=yes)
        api.call("PUT", CONFIGURATION, None, {"Config": changes})
        api.print_warnings(but=warned)
    elif changes:
        api.write("PUT", CONFIGURATION, body={"Config": changes})
    _show_config(api, form)


def _active_root(api: ApiClient) -> str:
    response: Roots = api.get(ROOTS)
    return response["ActiveRootID"]


def _show_config(api: ApiClient, form: str) -> None:
    response: CaConfiguration = api.get(CONFIGURATION)
    rows = [*response["Config"].items(), *response["State"].items()]
    show(form, response, ("Setting", "Value"), rows)


@command.command()
@click.option("--new-key", is_flag=True, help="Discard the pending key, so that earlier requests are void.")
@api_options
@takes_format
def csr(api: ApiClient, form: str, new_key: bool) -> None:
    """Print a signing request for your company's CA.

    The key stays on the servers. Every request is for the same key, until `weft ca install-chain` installs a
    certificate for it.
    """
    response: CaRequest = api.call("POST", CSR, {"new-key": "true"} if new_key else None)
    show_result(form, response, *response["CSR"].splitlines())


@command.command("install-chain")
@click.argument("files", metavar="FILE...", nargs=-1, required=True)
@api_options
@takes_format
def install_chain(api: ApiClient, form: str, files: tuple[str, ...]) -> None:
    """Put the CA under your company's root, or renew its certificate.

    Give the signed certificate and all above it: as PEM, DER or PKCS#7, in any order. The root may be missing
    if an intermediate CA has signed. The certified key starts signing at once, without interrupting traffic.
    """
    response: CaChange = api.write("PUT", CHAIN, body={"Certificates": "".join(map(_read_as_pem, files))})
    chain = response["ExternalChain"]
    show_result(
        form,
        response,
        "Installed the chain." if response["Changed"] else "This chain is installed already.",
        f"Active root: {response['ActiveRootID']}",
        *(f"{name}: {printable(chain[name])}" for name in ("Subject", "Issuer", "Root")),
        f"The chain expires at {chain['NotAfter']}",
    )


def _read_as_pem(name: str) -> str:
    """Returns the certificates in a file or standard input as PEM. Raises UsageError.

    The file is parsed here, so that a private key in it is never sent.
    """
    from cryptography.hazmat.primitives.serialization import Encoding

    from ca.certificate_files import FILE_BYTES_MAX, read_certificates

    certificates = read_certificates(read_file_or_stdin(name, "", FILE_BYTES_MAX), input_label(name))
    return "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in certificates)


@command.command()
@click.option("--self-signed", is_flag=True, help="Drop the chain to your company's root.")
@api_options
@takes_format
@working("Replacing the root")
def rotate(api: ApiClient, form: str, self_signed: bool) -> None:
    """Replace the root without interrupting traffic.

    The old root cross-signs the new root. The new root starts signing at once. The mesh trusts both until the
    old root's last certificate expires. The CA then removes the old root. It waits up to 24 hours longer for
    peers that lack the new root; `weft ca get-config` names them.
    """
    before = _active_root(api)
    dropped: CaChange | None = api.call("DELETE", CHAIN) if self_signed else None
    if not (dropped and dropped["Changed"]):
        api.call("PUT", CONFIGURATION, {"rotate": "true"}, {})
    deadline = time.monotonic() + SWITCH_TIMEOUT_S
    while (active := _active_root(api)) == before:
        if time.monotonic() > deadline:
            raise click.ClickException(
                f"the rotation was requested but did not finish within {SWITCH_TIMEOUT_S:g} s; see: weft "
                "ca get-config, and the server's log"
            )
        time.sleep(POLL_S)
    settings: CaConfiguration = api.get(CONFIGURATION)
    state = settings["State"]
    text = f"Active root: {active}"
    if retires := state.get("OldRootRetiresAt"):
        text += f"\nThe old root ({before}) is trusted until {retires}"
    show_result(form, {"ActiveRootID": active, "OldRootID": before, "State": state}, *text.splitlines())
