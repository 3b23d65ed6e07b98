"""Chooses the registry and the token of a command, by its flags and variables."""

import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from weft.api_client import cluster_store, login_store
from weft.api_client.client import (
    ADDRESS_DEFAULT,
    ADDRESS_VARIABLES,
    CLUSTER_VARIABLE,
    ROOT_VARIABLES,
    TIMEOUT_S,
    TOKEN_FILE_VARIABLES,
    TOKEN_VARIABLES,
    ApiClient,
)
from weft.kernel.errors import UsageError, WeftError
from weft.kernel.files import read_token
from weft.kernel.text import parse_token_text, trim

from ..views.output import CLIENT_KEY, say

ApiClient.say = staticmethod(partial(say, err=True))


def api_options[F: Callable[..., Any]](function: F) -> F:
    """Adds `--http-addr`, `--cluster` and the flags of token and CA, given to the command as `api`."""
    return _registry_options(function, "api", lambda make: make()[0])


def lazy_api_options[F: Callable[..., Any]](function: F) -> F:
    """Like `api_options`, but the command gets `connect`, a function that builds the client. Calling
    `connect` may raise click's UsageError."""
    return _registry_options(function, "connect", lambda make: lambda: make()[0])


def multi_cluster_options[F: Callable[..., Any]](function: F) -> F:
    """Like `lazy_api_options`, but `--cluster` may name several, and `connect` returns a list."""
    return _registry_options(function, "connect", lambda make: make, takes_several=True)


def api_list_options[F: Callable[..., Any]](function: F) -> F:
    """Adds the connection options of `api_options`, but `--cluster` may name several, and `api` is a list."""
    return _registry_options(function, "api", lambda make: make(), takes_several=True)


def _registry_options[F: Callable[..., Any]](
    function: F,
    name: str,
    give: Callable[[Callable[[], list[ApiClient]]], Any],
    *,
    takes_several: bool = False,
) -> F:
    def resolve(context: click.Context, _option: click.Parameter, value: str | None) -> Any:
        def make() -> list[ApiClient]:
            try:
                address = value or _legacy_address(context, name) or _first_env_value(ADDRESS_VARIABLES)
                names = _cluster_names(context, address, is_address_flag=bool(value))
                if len(names) > 1 and not takes_several:
                    raise UsageError(
                        "only `weft plan`, `weft apply` and `weft acl token delete` take several clusters; "
                        "pass a single --cluster"
                    )
                if names:
                    flags = (_flag_value(context, flag) for flag in ("token", "token_file", "ca_file"))
                    clients = _named_clients(names, *flags)
                else:
                    root = context.meta.get("ca_file") or _first_env_value(ROOT_VARIABLES)
                    clients = [ApiClient(address or ADDRESS_DEFAULT, _token(context), root)]
                    clients[0].token_file = _token_file(*_token_flags(context))
                context.meta[CLIENT_KEY] = clients[0]
                return clients
            except WeftError as error:
                raise click.UsageError(str(error)) from None

        return give(make)

    options = (
        _meta_option(
            "ca_file",
            "--ca-file",
            "FILE",
            "Root certificate that verifies the registry's HTTPS certificate.",
            ROOT_VARIABLES,
        ),
        _meta_option(
            "token_file", "--token-file", "FILE", "Read the ACL token from FILE.", TOKEN_FILE_VARIABLES
        ),
        _meta_option("token", "--token", "TOKEN", "The ACL token. Prefer --token-file.", TOKEN_VARIABLES),
        click.option(
            "--cluster",
            multiple=True,
            envvar=CLUSTER_VARIABLE,
            callback=lambda context, _option, value: context.meta.update(cluster=value),
            expose_value=False,
            is_eager=True,
            metavar="NAME",
            help="Use the address, CA and token of a cluster in `weft cluster list`."
            + " Name several as east,west." * takes_several
            + f"  [env: {CLUSTER_VARIABLE}]",
        ),
        click.option(
            "--http-addr",
            name,
            callback=resolve,
            allow_from_autoenv=False,  # click would name the variable after the argument, not the flag
            metavar="HOST:PORT",
            help="The registry's HTTP API, or https://HOST:PORT, or unix://PATH.  "
            f"[env: {', '.join(ADDRESS_VARIABLES)}; default: {ADDRESS_DEFAULT}]",
        ),
    )
    for option in options:
        function = option(function)
    return function


def _flag_value(context: click.Context, name: str) -> Any:
    is_flag = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    return context.meta.get(name, "") if is_flag else ""


def _cluster_names(context: click.Context, address: str, *, is_address_flag: bool) -> list[str]:
    """Returns the cluster names from --cluster or its variable, or [] if the registry is chosen by address.

    A flag overrides a variable. Raises UsageError if two flags or two variables select the registry.
    """
    given = context.meta.get("cluster")
    is_flag = bool(_flag_value(context, "cluster"))
    if not given or (is_address_flag and not is_flag):
        return []
    if is_address_flag:
        raise UsageError("specify --cluster or --http-addr, not both")
    if address and not is_flag:
        raise UsageError(f"{CLUSTER_VARIABLE} conflicts with {' or '.join(ADDRESS_VARIABLES)}; unset one")
    return list(dict.fromkeys(name.strip() for text in given for name in text.strip(", ").split(",")))


def _named_clients(
    names: Sequence[str], token: str = "", file: str = "", ca_file: str = ""
) -> list[ApiClient]:
    """Returns a client for each of the saved clusters `names`. Raises ConfigError.

    `token`, the token file `file` and `ca_file` override a cluster's saved settings. The environment's token
    and CA are ignored, because they belong to the environment's address.
    """
    clients = []
    given = (token or file) and _resolve_token(token, file)
    for name in names:
        cluster = cluster_store.find(name)
        secret = given
        if not secret and cluster.token_file:
            secret = read_token(Path(cluster.token_file))
        elif not secret and cluster.login_at:
            secret = login_store.token_for(cluster_store.find(cluster.login_at).address)
        clients.append(ApiClient(cluster.address, secret, ca_file or cluster.ca_file, cluster=name))
        clients[-1].token_file = Path(path) if (path := file or cluster.token_file) and not token else None
        clients[-1].uses_login |= bool(secret and not given and not cluster.token_file)
    return clients


def reject_cluster_flag(api: ApiClient) -> ApiClient:
    """Returns `api`, or raises UsageError if it was selected with --cluster or that flag's variable.

    It is for commands that use this machine's own tokens and servers, which may be of another cluster.
    """
    if api.cluster:
        raise UsageError(f"this command acts on this machine; omit --cluster and {CLUSTER_VARIABLE}")
    return api


def _legacy_address(context: click.Context, name: str) -> str:
    """Reads the address from WEFT_API or WEFT_CONNECT, which a unit's stored environment may hold. Ignores a
    boolean value, because WEFT_API also sets the flag `--api`."""
    text = _first_env_value((f"WEFT_{name.upper()}",)) if context.auto_envvar_prefix else ""
    try:
        click.BOOL.convert(text, None, context)
    except click.BadParameter:
        return text
    return ""


def _meta_option[F: Callable[..., Any]](
    name: str, flag: str, metavar: str, help_text: str, variables: tuple[str, ...]
) -> Callable[[F], F]:
    def remember(context: click.Context, _option: click.Parameter, value: str | None) -> None:
        context.meta[name] = value or ""

    full_help = f"{help_text}  [env: {', '.join(variables)}]"
    return click.option(
        flag, callback=remember, expose_value=False, is_eager=True, metavar=metavar, help=full_help
    )


def is_address_given(context: click.Context) -> bool:
    source = context.get_parameter_source("api")
    return source is not ParameterSource.DEFAULT or bool(
        context.meta.get("cluster") or _first_env_value(ADDRESS_VARIABLES)
    )


def from_environment(*, timeout_s: float = TIMEOUT_S) -> ApiClient:
    """Builds a client from environment variables alone. Raises ConfigError."""
    if name := _first_env_value((CLUSTER_VARIABLE,)):
        return _named_clients([name])[0].fresh_copy(timeout_s)
    address = _first_env_value(ADDRESS_VARIABLES) or ADDRESS_DEFAULT
    return ApiClient(address, _resolve_token("", ""), _first_env_value(ROOT_VARIABLES), timeout_s=timeout_s)


def _token(context: click.Context) -> str:
    """Returns the ACL token from --token, --token-file or else the environment. Raises ConfigError."""
    return _resolve_token(*_token_flags(context))


def _token_flags(context: click.Context) -> tuple[str, str]:
    return context.meta.get("token", ""), context.meta.get("token_file", "")


def _resolve_token(token: str, file: str) -> str:
    if path := _token_file(token, file):
        return read_token(path)
    if token:
        return parse_token_text(token, "--token")
    return parse_token_text(_first_env_value(TOKEN_VARIABLES), " or ".join(TOKEN_VARIABLES))


def _token_file(token: str, file: str) -> Path | None:
    """Returns the file that gives the token. A flag overrides a variable, and a token overrides a file."""
    if token or (not file and _first_env_value(TOKEN_VARIABLES)):
        return None
    path = file or _first_env_value(TOKEN_FILE_VARIABLES)
    return Path(path) if path else None


def token_variable() -> str:
    """Returns the name of the environment variable that is set and overrides a saved login, or ""."""
    return next((name for name in (*TOKEN_VARIABLES, *TOKEN_FILE_VARIABLES) if _first_env_value((name,))), "")


def _first_env_value(names: tuple[str, ...]) -> str:
    return next((value for name in names if (value := trim(os.environ.get(name, "")))), "")
