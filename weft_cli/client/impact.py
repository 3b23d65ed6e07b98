"""Warns before a write about the calls and tokens that it will break."""

import sys

import click

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code

from ..views.output import say

yes_option = click.option(
    "--yes", is_flag=True, help="On a terminal, do not ask before cutting anything off."
)


def warn_before_write(api: ApiClient, impact: str, *, yes: bool) -> list[str]:
    """Prints and returns what a write will break according to `/v1/impact/<impact>`.

    If there are such warnings, it asks for consent on a terminal, unless `yes` is set.
    """
    try:
        texts: list[str] = api.get(f"/v1/impact/{impact}")
    except ApiError as error:
        if error.has_code(Code.UNKNOWN_ENDPOINT):
            raise
        texts = []  # the write reports bad input and missing rights
    for text in texts:
        say(f"warning: {text}", err=True)
    if texts and not yes and sys.stdin.isatty() and sys.stderr.isatty():
        click.confirm("Continue?", abort=True, err=True)
    return texts
