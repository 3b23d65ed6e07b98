"""`weft login`: gets an ACL token by signing in at an identity provider, or in exchange for a JWT."""

import contextlib
from pathlib import Path

import click

from weft.answers.acl import Token
from weft.api_client import cluster_store, login_store
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.addresses import split_host_port
from weft.kernel.errors import ConfigError
from weft.kernel.text import parse_token_text

from ..client import oidc_flows
from ..client.api_options import api_options, token_variable
from ..client.browser import find_browser
from ..options.basic import HostPort, parse_pair, read_text_or_stdin
from ..views.output import say, show_result, takes_format

BEARER_BYTES_MAX = 64 * 1024  # ample: a JSON Web Token takes a few KiB
LISTEN_DEFAULT = ("localhost", 8550)  # as in Consul, so a provider's list of redirect addresses still fits
EPILOG = """
\b
At your company's provider, with a browser:
  weft login
  weft catalog services
  weft logout

\b
With a JWT of your identity provider, by the auth method `corp`:
  weft login --method corp --bearer-token-file id.jwt

Over SSH or without a display, the command prints a code to confirm on another device. If the provider
lacks this device flow, connect with `ssh -L 8550:localhost:8550`, and pass --oidc-callback-listen-addr
localhost:8550.

The command saves one token per registry in ~/.local/state/weft/login.json (mode 0600). WEFT_LOGIN_FILE names
another file. --token, --token-file and their environment variables override the saved token.
"""


@click.command(epilog=EPILOG)
@click.option(
    "--method",
    metavar="NAME",
    help="The auth method; see `weft acl auth-method list`, or ask your operator.  "
    "[default: the only one of the type oidc]",
)
@click.option(
    "--bearer-token-file",
    "bearer",
    metavar="FILE",
    help="File with the identity provider's token, for a method of the type jwt; - is standard input.",
)
@click.option("--device", is_flag=True, help="Sign in on another device, even if this machine has a browser.")
@click.option(
    "--oidc-callback-listen-addr",
    "listen",
    type=HostPort("a loopback address with a port, such as localhost:8550", is_local=True),
    metavar="HOST:PORT",
    help="Wait for the browser at this loopback address, even over SSH.  [default: localhost:8550]",
)
@click.option("--type", "kind", type=click.Choice(("jwt", "oidc")), hidden=True)  # for `consul login`
@click.option(
    "--meta",
    multiple=True,
    metavar="KEY=VALUE",
    help="Metadata that appears in token lists. May be repeated.",
)
@click.option(
    "--token-sink-file",
    "sink",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write the token to FILE (mode 0600) instead of the login file.",
)
@api_options
@takes_format
def command(
    api: ApiClient,
    form: str,
    method: str | None,
    bearer: str | None,
    device: bool,
    listen: str | None,
    kind: str | None,
    meta: tuple[str, ...],
    sink: Path | None,
) -> None:
    """Log in with an auth method. Later commands to this registry use the new token."""
    asked, api = api, api.login_client()
    pairs = dict(parse_pair(pair, "--meta", "KEY=VALUE") for pair in meta)
    before = "" if sink else login_store.token_for(api.registry)
    if bearer is None and kind != "jwt":
        token = _oidc_login(api.without_token(), method, pairs, listen, is_device=device)
    elif device or listen or kind == "oidc":
        raise click.UsageError("an OIDC sign-in takes no bearer token; omit the options of one of them")
    else:
        token = _jwt_login(api.without_token(), method, pairs, bearer)
    if sink:
        _write_token(sink, token["SecretID"])
    else:
        login_store.save_token(api.registry, token["SecretID"])
        _log_out(api, before)
    until = f", until {token['ExpirationTime']}" if token.get("ExpirationTime") else ""
    fields = {
        "AccessorID": token["AccessorID"],
        "AuthMethod": token.get("AuthMethod"),
        "ExpirationTime": token.get("ExpirationTime"),
    }
    text = f"Logged in to {api.registry} as token {token['AccessorID']}{until}"
    show_result(form, fields | {"Registry": api.registry}, text)
    if not sink and (other := _overriding_token(asked)):
        say(f"warning: later commands still use the token of {other}; remove it to use this login", err=True)
    if api is not asked and not token.get("SharedWith"):
        cause = (
            "the auth method's logins are local" if token.get("Local") else "none of its roles is exported"
        )
        say(
            f"warning: this login does not work in {asked.cluster}: {cause}; see: weft acl peer --help",
            err=True,
        )


def _overriding_token(api: ApiClient) -> str:
    """Returns the name of the variable or token file that takes precedence over a saved login, or "".

    With --cluster, environment variables are ignored.
    """
    if not api.cluster:
        return token_variable()
    file = cluster_store.find(api.cluster).token_file
    return file and f"{file} in `weft cluster list`"


def _jwt_login(api: ApiClient, method: str | None, meta: dict[str, str], bearer: str | None) -> Token:
    if method is None or bearer is None:
        raise click.UsageError(f"Missing option '{'--method' if method is None else '--bearer-token-file'}'.")
    body = {"AuthMethod": method, "BearerToken": _read_bearer_token(bearer), "Meta": meta}
    token: Token = api.call("POST", "/v1/acl/login", None, body)
    return token


def _oidc_login(
    api: ApiClient,
    method: str | None,
    meta: dict[str, str],
    listen: str | None,
    *,
    is_device: bool,
) -> Token:
    if is_device and listen:
        raise click.UsageError("specify --device or --oidc-callback-listen-addr, not both")
    method = _choose_method(oidc_flows.list_methods(api), method)
    browser = find_browser()
    if is_device or not (browser or listen):
        return oidc_flows.device_flow(api, method, meta)
    return oidc_flows.code_flow(
        api, method, meta, split_host_port(listen) if listen else LISTEN_DEFAULT, browser
    )


def _choose_method(names: list[str], wanted: str | None) -> str:
    if not names:
        raise click.UsageError("no auth method has the type oidc; specify --method and --bearer-token-file")
    if wanted is None and len(names) == 1:
        return names[0]
    if wanted is None:
        raise click.UsageError(f"specify --method, one of: {', '.join(names)}")
    if wanted not in names:
        raise click.UsageError(
            f"{wanted!r} is no auth method of the type oidc; add --bearer-token-file, "
            f"or choose one of: {', '.join(names)}"
        )
    return wanted


def _read_bearer_token(name: str) -> str:
    """Reads the identity provider's token from the file `name`. Raises ConfigError."""
    source = f"--bearer-token-file {name}"
    text = read_text_or_stdin(name, "--bearer-token-file", BEARER_BYTES_MAX, is_secret=True)
    token = parse_token_text(text, source)
    if not token:
        raise ConfigError(f"{source}: is empty; write the identity provider's token into it")
    return token


def _write_token(sink: Path, secret: str) -> None:
    from weft.kernel.files import write_private

    write_private(sink, secret.encode())


def _log_out(api: ApiClient, secret: str) -> None:
    if secret:
        with contextlib.suppress(ApiError):  # the token has expired or was deleted
            api.with_token(secret).call("POST", "/v1/acl/logout")
