"""The reference pages that are generated from the code."""

from pathlib import Path

from . import compat, config, flags, memory


def render_all() -> dict[Path, str]:
    return {
        compat.PAGE: compat.page(),
        config.PAGE: config.render(),
        flags.PAGE: flags.render(),
        memory.PAGE: memory.TEXT,
    }
