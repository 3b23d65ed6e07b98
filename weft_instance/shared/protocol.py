"""The lines on a Unix socket between an instance's systemd unit and the proxy that runs its sidecar. Sans-IO.

proxy to unit   its `Greeting`
unit to proxy   `replace KEY`, if it runs another build; the proxy hangs up once its successor accepts
                or `copy KEY` or `take KEY`, to which it answers with the names and descriptors of saved files
                or `attach KEY` with the `Descriptors`, and then the `Attachment`

From then on:

proxy to unit   `publish` the handover socket, in a hot restart; it answers `published`
                `claimed`: the instance is this process's, which now becomes the stand-in
                `notify TEXT` for systemd; `sync`, to which it answers `synced`
                `succeed ENVIRONMENT`, to which it answers `started PID`; `kill PID`
                `exit CODE`
unit to proxy   `signal NAME`

Only the greeting, `replace`, `copy` and `take` cross versions, so they must stay as they are.
"""

import sys
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from weft import __version__
from weft.api_client.client import ApiClient

from ..supervisor.instance import Instance
from ..supervisor.plan import Settings

BUILD = f"{__version__} {sys.prefix}"
LINE_BYTES_MAX = 1024 * 1024
START_S = 90.0  # for a proxy to start


class Greeting(msgspec.Struct):
    build: str
    surroundings: dict[str, str]  # a digest of each thing that all of a process's instances have in common


class Descriptors(NamedTuple):
    """The `state_files` follow. In a hot restart, so do connections to the last process: two for control, and
    one for the handover."""

    log: int
    locker: int
    state_dir: int  # the unit's; the proxy can only list it
    control: int  # both are bound there, and do not listen yet
    handover: int


class Attachment(msgspec.Struct):
    plan: str
    options: dict[str, Any]  # of the command line, against which later updates are read
    is_successor: bool
    has_moved: bool  # the instance ran elsewhere last, so the `state_files` replace the proxy's
    has_store: bool
    watchdog_s: float
    state_files: list[str] = []


def obstacle_in(api: ApiClient, instance: Instance, settings: Settings) -> str:
    """Returns why the instance needs a process of its own, or "".

    A shared proxy opens no path for an instance, because it would do so with its own rights.
    """
    sidecar = settings.sidecar
    needs = {
        "--workers": sidecar.workers > 1,
        "a redirect": instance.redirect_port,
        "an upstream on a Unix socket": any(upstream.socket_path for upstream in instance.upstreams),
        "--ca-file": api.ca_file,
        "--ready-file": sidecar.ready_file,
        "--log-format text": sidecar.log_format == "text",
        "a saved login": api.uses_login or api.cluster,
        "a gateway": instance.kind,
    }
    return next((f"it has {need}" for need, has_it in needs.items() if has_it), "")


def obstacle_between(ours: Mapping[str, str], theirs: Mapping[str, str]) -> str:
    names = sorted(name for name in ours.keys() | theirs.keys() if ours.get(name) != theirs.get(name))
    return f"it differs from the proxy in {', '.join(names)}" if names else ""
