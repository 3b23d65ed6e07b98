"""Stores the clusters that `--cluster` names. The file decides where tokens go, so it is private."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import orjson

from ..kernel.errors import ConfigError
from ..kernel.files import read_secret
from ..kernel.text import parse_json
from . import login_store

FORMAT = 1
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


class Cluster(NamedTuple):
    address: str  # as `ApiClient.registry` spells it
    ca_file: str = ""
    token_file: str = ""
    login_at: str = ""  # the name of the cluster whose login is sent to this one


def file() -> Path:
    return login_store.file().parent / "clusters.json"


def find(name: str) -> Cluster:
    """Returns the saved settings of the cluster `name`. Raises ConfigError if unknown or unreadable."""
    clusters = read()
    if name not in clusters:
        known = ", ".join(clusters) or "none"
        raise ConfigError(f"unknown cluster {name[:64]!r} (known: {known}); add it with `weft cluster write`")
    return clusters[name]


def read() -> dict[str, Cluster]:
    """Returns the saved clusters by name, or {} without a file.

    Raises ConfigError for an unsafe or bad file.
    """
    path = file()
    if not path.exists():
        return {}
    label = f"clusters file {path}"
    document = parse_json(read_secret(path, "clusters"), label)
    try:
        if document["format"] > FORMAT:
            raise ConfigError(f"{label}: written by a newer Weft; upgrade Weft")
        clusters = {name: Cluster(**fields) for name, fields in document["clusters"].items()}
        if all(isinstance(value, str) for cluster in clusters.values() for value in cluster):
            return clusters
    except AttributeError, KeyError, TypeError:
        pass
    raise ConfigError(f"{label}: invalid format; remove it and add the clusters again")


def write(clusters: Mapping[str, Cluster]) -> None:
    """Replaces the saved clusters with `clusters`. Raises EnvironmentProblem if the write fails.

    Raises ConfigError if a cluster's `login_at` names an unknown cluster, or one that itself logs in
    elsewhere.
    """
    for name, cluster in clusters.items():
        if cluster.login_at and (cluster.login_at not in clusters or clusters[cluster.login_at].login_at):
            raise ConfigError(
                f"{name} logs in at {cluster.login_at[:64]}, which is unknown or itself logs in elsewhere; "
                f"write {name} with another --login-at, or without --login-at"
            )
    document = {
        "format": FORMAT,
        "clusters": {name: cluster._asdict() for name, cluster in sorted(clusters.items())},
    }
    login_store.save(file(), orjson.dumps(document, option=orjson.OPT_INDENT_2))
