"""`weft gateway certificate`: writes an inline-certificate entry from two files."""

from pathlib import Path

import click

from ..client.api import ApiClient, takes_address
from ..views.output import show_result, takes_format

KIND = "inline-certificate"
_FILE = click.Path(dir_okay=False, path_type=Path)


@click.command()
@click.argument("name")
@click.option(
    "--cert-file", type=_FILE, required=True, metavar="FILE", help="The certificate chain, leaf first."
)
@click.option(
    "--key-file", type=_FILE, required=True, metavar="FILE", help="The leaf's private key, with mode 0600."
)
@takes_address
@takes_format
def certificate(api: ApiClient, form: str, name: str, cert_file: Path, key_file: Path) -> None:
    """Store or renew a certificate for ingress gateways.

    Listeners name it in TLS.Certificates. Running gateways use it for new connections at once.
    """
    from weft.kernel.files import read_certificates, read_key

    chain, key = read_certificates(cert_file, "--cert-file"), read_key(key_file, "--key-file")
    named = {"Kind": KIND, "Name": name}
    api.call("PUT", "/v1/config", {}, {**named, "Certificate": chain.decode(), "PrivateKey": key.decode()})
    show_result(form, named, f"Config entry written: {KIND}/{name}")
