"""One finding of `weft config check-upgrade`: something that the upgrade will change."""

from typing import NamedTuple


class UpgradeFinding(NamedTuple):
    """Something that an upgrade will change. If it `blocks`, the command fails; otherwise it is a note."""

    kind: str
    name: str
    text: str
    blocks: bool = True
