"""Warns before a write about the calls and tokens that it will break."""

import sys
from collections.abc import Mapping
from typing import Any

import click
import orjson

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.protocol.warning_header import WARNINGS

from ..views.output import say

yes_option = click.option(
    "--yes", is_flag=True, help="On a terminal, do not ask before cutting anything off."
)


def write_after_warning(
    api: ApiClient,
    impact: str,
    method: str,
    path: str,
    body: Any = None,
    *,
    yes: bool,
    query: Mapping[str, str] | None = None,
) -> None:
    """Sends a write request, after printing what it will break according to `/v1/impact/<impact>`.

    If there are such warnings, it first asks for consent on a terminal, unless `yes` is set.
    """
    try:
        texts = api.get(f"/v1/impact/{impact}")
    except ApiError as error:
        if error.has_code(Code.UNKNOWN_ENDPOINT):
            raise
        texts = []  # the write reports bad input and missing rights
    for text in texts:
        say(f"warning: {text}", err=True)
    if texts and not yes and sys.stdin.isatty() and sys.stderr.isatty():
        click.confirm("Continue?", abort=True, err=True)
    api.call(method, path, query, body)
    for text in orjson.loads(api.response_headers.get(WARNINGS, "[]")):
        if text not in texts:
            say(f"warning: {text}", err=True)
