"""The parameters and the body that name an intention, and the row that they ask for."""

from typing import Annotated, Final

from weft.answers import intentions as answers
from weft.answers.marks import Reading
from weft.formats.regex import pattern_budget
from weft.protocol.peers import format_source, split_qualified, split_source

from ...catalog.tables.intentions import WILDCARD, Intention
from ...config_entries.checks import group_name
from ...config_entries.peer_name import PEER_NAME, PEER_NAME_HINT
from ...config_entries.service_intentions import encode_permissions, parse_permissions
from ..http import parameters
from ..http.errors import BadRequest, MissingParameter
from ..http.query import Query
from ..http.tenancy import OURS, refuse_other

SOURCE = parameters.text(
    "source", "The calling service, `*`, `SERVICE@PEER` or `SERVICE@group:GROUP`.", is_needed=True
)
DESTINATION = parameters.text("destination", "The called service, or `*`.", is_needed=True)
READ_ONLY = (
    *("ID", "SourceType", "Precedence", "CreatedAt", "UpdatedAt", "Hash", "CreateIndex", "ModifyIndex"),
    *("LegacyID", "DefaultAddr", "DefaultPort"),  # clients older than Consul 1.9 send the last two
)
_TENANCY: Final = ("SourceNS", "SourcePartition", "DestinationNS", "DestinationPartition")


@Reading(ignores=(*READ_ONLY, "SourceName", "DestinationName"))
class IntentionBody(answers.Intention):
    Ports: Annotated[
        list[str],
        "Only in a request to `/exact`, with the `Action` deny. The server writes `Permissions` that deny "
        "these ports, and repeat the present decision on the others.",
    ]


def parse_endpoints(query: Query) -> tuple[str, str]:
    for parameter in (SOURCE, DESTINATION):
        if not parameter.of(query):
            raise MissingParameter(parameter.name)
    source = parse_source(SOURCE.of(query))
    destination = parse_service_name(DESTINATION.of(query))
    if peer := split_qualified(destination)[1]:
        raise BadRequest(
            f"Invalid destination {destination[:100]!r}: manage its intentions in peer {peer[:64]!r}"
        )
    return source, destination


def parse_source(text: str) -> str:
    """Like `parse_service_name`, but also for `web@east`, `web@group:shops` and Consul's `peer:east/web`."""
    if text.startswith("peer:"):
        peer, _, name = text.removeprefix("peer:").partition("/")
        return _parse_remote_source(text, name, peer)
    return _parse_remote_source(text, *split_source(text)) if "@" in text else parse_service_name(text)


def _parse_remote_source(text: str, name: str, peer: str, group: str = "") -> str:
    if group:
        group_name(group, "SourceSamenessGroup")
    elif peer == "group:":
        raise BadRequest(f"{text[:100]!r} lacks a sameness group name: use SERVICE@group:GROUP")
    elif not PEER_NAME.fullmatch(peer):
        raise BadRequest(f"Invalid peer in {text[:100]!r}: {PEER_NAME_HINT}")
    return format_source(parse_service_name(name), peer, group)


def parse_service_name(text: str) -> str:
    """Returns the name in `name`, `default/name`, `default/default/name` or `*/*`. Raises BadRequest."""
    *tenancy, name = text.split("/")
    ours = ("default", "", "*") if name == "*" else ("default", "")
    if not name or len(tenancy) > 2 or any(part not in ours for part in tenancy):
        raise BadRequest(f"Invalid service {text[:100]!r}: must be <name> or default/<name>")
    return name


def to_intention(body: IntentionBody, source: str, destination: str) -> Intention:
    """Compiles the patterns of `Permissions`, so check the caller's rights first. Raises BadRequest."""
    for tenancy in _TENANCY:
        refuse_other(body[tenancy], tenancy, (*OURS, WILDCARD))
    # The peer or group becomes part of the source. Otherwise the intention would allow the local service of
    # the same name.
    peer = body.get("SourcePeer", "")
    group = body.get("SourceSamenessGroup", "")
    if peer and group:
        raise BadRequest("SourceSamenessGroup must be omitted if SourcePeer is specified")
    if peer or group:
        name, *named = split_source(source)
        if any(named) and named != [peer, group]:
            field = "SourcePeer" if peer else "SourceSamenessGroup"
            raise BadRequest(
                f"{field} {(peer or group)[:64]!r} contradicts the source {source[:100]!r}: "
                "specify one peer or group"
            )
        source = _parse_remote_source(format_source(name, peer, group), name, peer, group)
    with pattern_budget():
        permissions = parse_permissions(body.get("Permissions") or [])
    action = body["Action"]
    if permissions and action:
        raise BadRequest("Action must be omitted if Permissions are specified")
    if not permissions and action not in ("allow", "deny"):
        raise BadRequest('Action must be set to "allow" or "deny"')
    return Intention(
        source,
        destination,
        action == "allow",
        description=body["Description"],
        meta=body["Meta"] or {},
        permissions_json=encode_permissions(permissions),
    )
