"""`weft logout`: revokes the token of `weft login`."""

import click

from weft.api_client import login_store
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code

from ..client.api_options import api_options
from ..views.output import say, show_result, takes_format


@click.command()
@api_options
@takes_format
def command(api: ApiClient, form: str) -> None:
    """Revoke the token of `weft login` at this registry, and remove it from the login file."""
    if (home := api.login_client()).token == api.token:
        api = home
    if not api.token:
        raise click.ClickException(f"not logged in to {api.registry}; see: weft login --help")
    saved = login_store.token_for(api.registry)
    if saved and saved != api.token:
        say(
            "warning: your saved login stays valid, because a flag, a variable or the cluster's settings "
            "name another token",
            err=True,
        )
    text = f"Logged out of {api.registry}"
    try:
        api.write("POST", "/v1/acl/logout")
    except ApiError as refusal:
        if not refusal.has_code(Code.TOKEN_UNKNOWN):
            raise
        text += " (the token was already invalid)"
    if api.token == saved:
        login_store.delete_token(api.registry)
    show_result(form, {"Registry": api.registry}, text)
