"""The option that says which users may connect to an instance's upstream ports."""

from collections.abc import Iterable, Sequence

import click

VARIABLE = "WEFT_UPSTREAM_USER"
ANYONE = "*"
ROOT = "0"


def _parse_users(_context: click.Context, _option: click.Parameter, names: Sequence[str]) -> tuple[str, ...]:
    """Returns uids, so that a unit's start depends on no directory of users."""
    if not names:
        return ()
    from weft_instance.redirect.machine import lookup_user

    return tuple(name if name == ANYONE else str(lookup_user(name).pw_uid) for name in names)


upstream_user_option = click.option(
    "--upstream-user",
    multiple=True,
    callback=_parse_users,
    metavar="USER",
    help="Admit this user at the upstreams' ports, besides root and the application's own, and no others. "
    "`*` admits all. May be repeated.",
)


def admitted_uids(users: Iterable[str]) -> frozenset[int]:
    """Returns these uids and root's, or none if everyone is admitted."""
    named = set(users)
    return frozenset(map(int, {ROOT, *named})) if named and ANYONE not in named else frozenset()
