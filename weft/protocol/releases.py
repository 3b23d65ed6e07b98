"""Weft runs beside the release before it, and refuses older ones. Sans-IO."""

import math
import re

from .. import __version__

PREVIOUS_RELEASE = "0.6.0"

_VERSION = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:\.dev(\d{1,20}))?")
_SHOWN_CHARS_MAX = 64  # another process chooses the text of its version


def version_key(version: str) -> tuple[float, ...]:
    """Returns a sort key that orders Weft's versions as PEP 440 does. Any other text sorts first."""
    match = _VERSION.match(version)
    return tuple(math.inf if group is None else int(group) for group in match.groups()) if match else ()


def release_of(version: str) -> str:
    """Returns the release that a build counts as, such as 0.5.0 for 0.5.0.dev0, or "" for any other text."""
    match = _VERSION.match(version)
    return ".".join(match.groups()[:3]) if match else ""


THIS_RELEASE = release_of(__version__)


def is_too_old(version: str) -> bool:
    """Whether a Weft of this version is older than the previous release. One without a version is."""
    return version_key(release_of(version)) < version_key(PREVIOUS_RELEASE)


def too_old(who: str, version: str = "") -> str:
    """Returns the line that refuses `who`, such as "agent vm1". `version` is empty if it is not known."""
    runs = f"Weft {version[:_SHOWN_CHARS_MAX]}" if version else f"a Weft older than {PREVIOUS_RELEASE}"
    return f"{who} runs {runs}, too old to run beside {THIS_RELEASE}: upgrade it to {PREVIOUS_RELEASE} first"
