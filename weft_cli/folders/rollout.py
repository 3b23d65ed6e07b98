"""Runs `weft plan` or `weft apply` in several clusters in turn, and reports where the change stands."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

import click

from weft.answers import Json
from weft.api_client.client import ApiClient
from weft.kernel.errors import InvariantBroken, WeftError

from ..views.output import say, show_json
from .planning import InvalidFolder

_STATES = {
    "not-tried": "not tried",
    "failed": "stopped, and nothing was written",
    "unchanged": "no change",
    "planned": "would change",
    "unknown": "the change may have been applied; see: weft config history{flag}",
    "applied": "applied as change {number}; to undo it: weft config undo {number}{flag}",
    "unjudged": "applied as change {number}, unjudged; to undo it: weft config undo {number}{flag}",
    "watching": "change {number} is written, with no verdict yet; see: weft config diff {number}{flag}",
    "undone": "change {number} was undone",
    "needs-attention": "change {number} has not passed its watch; see: weft config diff {number}{flag}",
}
_PASSED = ("unchanged", "planned", "applied", "unjudged")


@dataclass(slots=True)
class Progress:
    """The state of a plan or an apply in one cluster.

    The step that runs in the cluster keeps it up to date at all times, in case of Ctrl-C.
    """

    api: ApiClient
    state: str = "not-tried"  # a key of _STATES
    number: int = 0
    exit_code: int = 0
    document: Json = field(default_factory=dict)  # for --format json


def roll_out(clients: Sequence[ApiClient], form: str, step: Callable[[Progress], None]) -> None:
    """Runs `step` in each cluster in turn, prints the outcome, and exits the command.

    It stops at the first cluster that fails, and exits with that cluster's code.
    """
    clusters = list(map(Progress, clients))
    is_several = len(clients) > 1
    try:
        for cluster in clusters:
            if is_several and form != "json":
                say(f"== {cluster.api.cluster} ({cluster.api.registry}) ==")
            _run(step, cluster, is_several=is_several)
            if cluster.state not in _PASSED:
                break
    finally:
        if form == "json" and is_several:
            rows = [
                {"Cluster": cluster.api.cluster, "State": cluster.state} | cluster.document
                for cluster in clusters
            ]
            show_json({"Clusters": rows})
        elif form == "json" and clusters[0].document and clusters[0].state != "watching":
            show_json(clusters[0].document)
        if is_several:
            say("", *_summary_lines(clusters), err=form == "json")
    click.get_current_context().exit(max(cluster.exit_code for cluster in clusters))


def _run(step: Callable[[Progress], None], progress: Progress, *, is_several: bool) -> None:
    progress.state = "failed"
    try:
        step(progress)
    except (WeftError, click.ClickException) as error:
        if isinstance(error, InvalidFolder):
            progress.document = {"Errors": error.errors}
        if not is_several or isinstance(error, InvariantBroken):
            raise
        progress.document["Error"] = str(error)
        named = WeftError(f"in {progress.api.cluster}: {error}")
        named.exit_code = error.exit_code
        raise named from None


def _summary_lines(clusters: Sequence[Progress]) -> Iterator[str]:
    for cluster in clusters:
        yield f"{cluster.api.cluster}: " + _STATES[cluster.state].format(
            number=cluster.number, flag=cluster.api.cluster_flag
        )
        if "Unconfirmed" in cluster.document:
            yield f"{cluster.api.cluster}: stored, but not confirmed"
    if rest := [cluster.api.cluster for cluster in clusters if cluster.state not in _PASSED]:
        yield f"To continue, resolve this in {rest[0]}, then run it again with --cluster {','.join(rest)}"
