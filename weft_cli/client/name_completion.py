"""Fetches names from the registry for shell completion. Any error gives an empty list."""

from collections.abc import Iterable

import click

from weft.kernel.errors import WeftError

from .api_options import from_environment

TIMEOUT_S = 1.0  # short, because a person waits at the prompt


def complete_services(_context: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    return _names_with_prefix(incomplete, "/v1/catalog/services")


def complete_instances(_context: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    return _names_with_prefix(incomplete, "/v1/agent/services")


def _names_with_prefix(incomplete: str, path: str) -> list[str]:
    try:
        names: Iterable[str] = from_environment(timeout_s=TIMEOUT_S).get(path)
    except WeftError, click.ClickException, ValueError:
        return []
    return sorted(name for name in names if name.startswith(incomplete))
