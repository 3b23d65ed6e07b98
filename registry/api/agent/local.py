"""`/v1/agent/service/*` and `/v1/agent/services`: the instances of this node."""

from typing import Annotated

from weft.answers.catalog import Credential, Service
from weft.answers.marks import ReadLater
from weft.identity.credential import secret_digest
from weft.protocol.warning_header import warning_header

from ...catalog.proxy_config import parse_object
from ...catalog.render import render_agent_service
from ...catalog.tables.services import SERVICES, split_instance_key
from ...changes.unknown_keys import ignored_config
from ...filter import rows as filters
from ...local_services.service_definition import ServiceDefinition
from ...local_services.sidecar_service import sidecar_id
from ..catalog.common_parameters import CREDENTIAL, HOLDS
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Rights, Sees, Status, Text
from ..http.origin import is_plain_http
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.respond import JSON_TYPE, Reply
from ..http.route import diagnostic, maintenance
from .common_parameters import ENABLE, ID, MAY_BE_UNSAVED, REASON

ROUTES = Routes("agent")
_REPLACE = parameters.boolean("replace-existing-checks", "Remove the instance's checks that the body lacks.")
_WRITES = (ID, Rights("`service:write` on the service"), *MAY_BE_UNSAVED, NOT_FOUND)


@ROUTES.add(
    "PUT /v1/agent/service/register",
    IN_HANDLER,
    Annotated[Text | Credential, "Empty, unless `credential` is set."],
    Rights(
        "`service:write` on the service, on its sidecar `NAME-sidecar-proxy`, on one that it replaces, "
        "and on one that it is a proxy for"
    ),
    _REPLACE,
    CREDENTIAL,
    HOLDS,
    *MAY_BE_UNSAVED,
    Status(404, Annotated[Text, "The instance lacks the credential in `holds`."]),
)
async def register_service(call: Call, body: Annotated[bytes, ReadLater(ServiceDefinition)]) -> Reply:
    """Register a service instance."""
    replace = _REPLACE.of(call.query)
    held = HOLDS.of(call.query)
    if held or CREDENTIAL.of(call.query):
        call.caller.require_token()
    # Drop the saved tokens of instances that are gone, for example after a critical check removed them.
    await call.parts.tokens.prune()
    key = await call.parts.agent.register(
        body,
        call.caller,
        replace_checks=replace,
        is_from_here=call.is_local,
        is_plain=is_plain_http(call.headers),
        registrant=call.parts.machine.own_registrant(call.caller, call.token.secret, is_local=call.is_local),
    )
    _, _, service_id = split_instance_key(key)
    if not call.caller.is_instance:  # or else it stays with the token that registered it
        is_local = call.is_local or bool(call.caller.runs)
        await call.parts.tokens.save_service_token(service_id, call.token.sent, is_local=is_local)
    call.parts.runner.sync()
    rows = (
        call.parts.log.view()[SERVICES].get((call.parts.agent.node.name, instance_id))
        for instance_id in (service_id, sidecar_id(service_id))
    )
    configs = (parse_object(row.proxy.config_json, "Proxy.Config") for row in rows if row and row.proxy)
    header = warning_header([": ".join(remark) for config in configs for remark in ignored_config(config)])
    if held:
        await call.parts.credentials.hand_over(key, held, call.caller.accessor_id)
    if not CREDENTIAL.of(call.query):
        return Reply(headers=header)
    credential = await call.parts.credentials.mint(key, call.caller.accessor_id)
    await call.parts.tokens.save_credential_digest(service_id, secret_digest(credential.secret).hex())
    return Reply(200, credential.to_json(), JSON_TYPE, {"Cache-Control": "no-store"} | header)


@ROUTES.add("PUT /v1/agent/service/deregister/{id}", IN_HANDLER, None, *_WRITES)
async def deregister_service(call: Call) -> Reply:
    """Deregister an instance."""
    await call.parts.agent.deregister(call.require_name("Missing service ID"), call.caller)
    await call.parts.tokens.prune()
    call.parts.runner.sync()
    return Reply()


@ROUTES.add("PUT /v1/agent/service/maintenance/{id}", IN_HANDLER, None, ENABLE, REASON, *_WRITES, maintenance)
async def set_service_maintenance(call: Call) -> Reply:
    """Set an instance's maintenance mode."""
    service_id = call.require_name("Missing service ID")
    enable = ENABLE.of(call.query)
    await call.parts.agent.set_service_maintenance(service_id, enable, REASON.of(call.query), call.caller)
    return Reply()


@ROUTES.add(
    "GET /v1/agent/services",
    PER_ROW,
    Annotated[dict[str, Service], "By id."],
    Sees("those with `service:read`"),
    diagnostic,
    filters=filters.SERVICE,
)
async def list_services(call: Call) -> Reply:
    """List this node's instances."""
    rows = call.read_filter.filter(call.parts.agent.services(), can_read.service)
    shown = {row.id: render_agent_service(row) for row in rows}
    return call.json({key: row for key, row in shown.items() if call.matches(row)})
