"""The body of a prepared query, and the definition that the catalog stores."""

from typing import Annotated, NotRequired

import orjson

from weft.answers import Json
from weft.answers import catalog as answers
from weft.answers.marks import NEEDED, UNLISTED, ReadBy, Reading
from weft.formats.reader import read

from ..http.errors import BadRequest
from ..http.tenancy import OURS

TEMPLATE_TYPE = "name_prefix_match"


def _refuse_other(value: object, path: str) -> str:
    if (name := read(str, value, path)) not in OURS:
        raise BadRequest(f"{path}: is not supported; omit it")
    return name


_Unsupported = Annotated[str, ReadBy(_refuse_other), UNLISTED]


class PreparedQueryServiceBody(answers.PreparedQueryService):
    Service: Annotated[str, NEEDED]
    SamenessGroup: NotRequired[_Unsupported]
    Peer: NotRequired[_Unsupported]
    Namespace: NotRequired[_Unsupported]
    Partition: NotRequired[_Unsupported]


@Reading(ignores=("ID", "CreateIndex", "ModifyIndex"))
class PreparedQueryBody(answers.PreparedQuery):
    Service: Annotated[PreparedQueryServiceBody, NEEDED]  # type: ignore[misc]  # a request has more


def to_definition(body: PreparedQueryBody) -> bytes:
    """Raises BadRequest, with Consul's message if Consul has the same check."""
    template = body["Template"]
    service = body["Service"]
    if template["Type"] not in ("", TEMPLATE_TYPE):
        raise BadRequest(f'Template.Type {template["Type"][:40]!r}: must be "{TEMPLATE_TYPE}"')
    selector = {
        "Service": service["Service"],
        "Failover": _to_failover(service["Failover"]),
        "OnlyPassing": service["OnlyPassing"],
        "IgnoreCheckIDs": service["IgnoreCheckIDs"] or [],
        "Near": service["Near"],
        "Tags": service["Tags"] or [],
        "NodeMeta": service["NodeMeta"] or {},
        "ServiceMeta": service["ServiceMeta"] or {},
        "Connect": service["Connect"],
    }
    document = {"DNS": body["DNS"], "RemoveEmptyTags": template["RemoveEmptyTags"], "Service": selector}
    return orjson.dumps(document, option=orjson.OPT_SORT_KEYS)


def _to_failover(failover: answers.PreparedQueryServiceFailover) -> Json:
    nearest = failover["NearestN"]
    datacenters = failover["Datacenters"] or []
    targets = failover["Targets"] or []
    for at, target in enumerate(targets):
        if bool(target["Peer"]) == bool(target["Datacenter"]):
            raise BadRequest(
                f"Service.Failover.Targets[{at}].Peer: a target must have either Peer or Datacenter"
            )
    if nearest < 0:
        raise BadRequest(f"Bad NearestN '{nearest}', must be >= 0")
    if targets and (nearest or datacenters):
        raise BadRequest("Targets cannot be populated with NearestN or Datacenters")
    return {"NearestN": nearest, "Datacenters": datacenters, "Targets": targets}
