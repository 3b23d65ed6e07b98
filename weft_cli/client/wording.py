"""Phrases that several commands print, `weft doctor` among them."""

from collections.abc import Iterable, Sequence

from weft.answers import Json
from weft.answers.traffic import Unreachable

NAMES_SHOWN_MAX = 10  # a mesh may have thousands


def format_names(names: Sequence[str]) -> str:
    shown = ", ".join(names[:NAMES_SHOWN_MAX])
    more = len(names) - NAMES_SHOWN_MAX
    return f"{shown} and {more} more" if more > 0 else shown


def describe_audit_mode(defaults: Iterable[Json]) -> str:
    """Names the services that are in audit mode, or returns "". `defaults` are default-intention entries."""
    names = [entry["Name"] for entry in defaults if entry["Action"] == "audit"]
    if not names:
        return ""
    return (
        f"audit mode lets calls without an intention reach {format_names(names)}; to end it, see `weft "
        f"intention learn`"
    )


def describe_unreachable(row: Unreachable) -> str:
    return (
        f"{format_names(row['Sources'])} failed to connect to {row['ID']} on {row['Node']}, at "
        f"{row['Address']} port {row['Port']}, although its checks pass; open that port to the "
        f"callers, or register the instance with an --address in their network"
    )
