"""What `make pages` generates from the code: the reference pages, and the list of a server's paths."""

from pathlib import Path

from . import api, compat, config, flags, memory, server_paths


def render_all() -> dict[Path, str]:
    return {
        **api.render(),
        compat.PAGE: compat.page(),
        config.PAGE: config.render(),
        flags.PAGE: flags.render(),
        memory.PAGE: memory.TEXT,
        server_paths.MODULE: server_paths.render(),
    }
