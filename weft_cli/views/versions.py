"""Reports the processes that run an older version of Weft than the others."""

from collections.abc import Sequence

from weft import __version__
from weft.protocol.releases import version_key

from .output import say

NAMES_MAX = 10  # the warning names at most this many processes


def warn_of_old_versions(versions: Sequence[tuple[str, str]]) -> None:
    """Warns of the processes in `versions`, (name, version) pairs, that lag behind the newest version. This
    program's own version counts too, because an upgrade replaces the program first."""
    newest = max([__version__, *(version for _, version in versions)], key=version_key)
    behind = [name for name, version in versions if version_key(version) < version_key(newest)]
    if behind:
        names = ", ".join(behind[:NAMES_MAX])
        more = f" and {len(behind) - NAMES_MAX} more" if len(behind) > NAMES_MAX else ""
        say(f"{names}{more} {'is' if len(behind) == 1 else 'are'} behind version {newest}.", err=True)
