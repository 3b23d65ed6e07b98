"""The HTTP API's answer on what the sidecars would do with one request.

It belongs to the chapter `traffic`.
"""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from . import Json
from .traffic import Crossing, PeerExport


class ExplainedRequest(TypedDict):
    Method: str
    Path: str
    Headers: Annotated[list[list[str]], "Pairs of name and value."]


class TriedRoute(TypedDict):
    """The routes, in the order in which the sidecar tries them."""

    Route: str
    Lacks: str
    Asks: list[str]
    From: list[str]
    Matches: bool


class Outcome(TypedDict):
    """How one attempt ends, the worst first. Rate limits and retries do not count."""

    Kind: Annotated[
        Literal["failed", "refused", "stopped", "unknown", "delivered"],
        "A gateway has `stopped` a request that it does not pass on.",
    ]
    Reason: str
    Status: Annotated[int, "The HTTP status with which a sidecar answers, or 0, as for TCP."]
    Percent: Annotated[float, "Of such requests."]


class Explanation(TypedDict):
    """The document of `weft explain --format json`."""

    Source: str
    Destination: str
    Instance: NotRequired[str]
    Index: int
    Request: ExplainedRequest
    Ingress: NotRequired[Annotated[Json, "The listener, rule and filters of an ingress gateway."]]
    Relay: NotRequired[Annotated[Json, "The way through a mesh gateway."]]
    Tried: NotRequired[list[TriedRoute]]
    Route: NotRequired[
        Annotated[Json | None, "The route that matches, with its timeouts, retries and mirrors."]
    ]
    Sides: NotRequired[Annotated[list[Json], "The shares of its split."]]
    SplitFrom: NotRequired[list[str]]
    Targets: NotRequired[
        Annotated[
            dict[str, Json],
            "The instances of each target. An instance's `Rank` is `preferred`, `avoided`, `excluded`, or "
            "empty if it is left out for another reason or nothing is known. Its `CallerStates` counts the "
            "source's sidecars, as in `/v1/mesh/service`. If its sidecar has not reached the application "
            "in the last 30 s, `Undelivered` counts those calls, and `Answered` the ones that did not fail.",
        ]
    ]
    Crossings: NotRequired[list[Crossing]]
    Export: NotRequired[PeerExport | None]
    Arrivals: Annotated[dict[str, Json], "The decision of each called sidecar, by target."]
    Outcomes: list[Outcome]
    Steps: Annotated[list[Any], "The same as a tree of `[text, steps]` pairs."]


INLINE = (ExplainedRequest, TriedRoute, Outcome)
