"""`/v1/agent/*`: the services and checks of this node."""

from weft import __version__
from weft.answers.catalog import HealthCheck
from weft.identity.credential import secret_digest
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.warning_header import warning_header

from ... import CONSUL_VERSION
from ...catalog.proxy_config import parse_object
from ...catalog.render import render_agent_service, render_check
from ...catalog.tables.checks import PASSING, STATUSES, Check
from ...catalog.tables.services import SERVICES, split_instance_key
from ...changes.ignored import ignored_config
from ...errors import NotFound as RowNotFound
from ...identity.agent_tokens import key_for_check
from ...identity.management import extract_token
from ...local_services.check_definition import read_check
from ...local_services.errors import UnknownCheck
from ...local_services.fields import Fields
from ...local_services.permission import require_check_write
from ...local_services.runner import STATUS_BY_VERB
from ...local_services.sidecar_service import sidecar_id
from ...xds.contract import ENVOY_VERSIONS
from ..catalog.coordinate import render_coord
from ..http import can_read
from ..http.current_caller import secret_of
from ..http.errors import BadRequest
from ..http.handling import Call, CallHandler
from ..http.origin import is_plain_http
from ..http.respond import JSON_TYPE, Reply
from ..operator.servers import own_member
from .debug_config import debug_config
from .machine import record_if_missing


async def get_self(call: Call) -> Reply:
    agent = call.parts.agent
    parts = call.parts
    node = agent.node
    config = {
        "Datacenter": node.datacenter,
        "PrimaryDatacenter": node.datacenter,
        "NodeName": node.name,
        "NodeID": node.id,
        "Revision": "",
        "Server": parts.is_server,
        "Version": CONSUL_VERSION,
        "WeftVersion": __version__,
        "BuildDate": rfc3339_ms(0),
    }
    status = parts.log.status()
    stats = {
        "consul": {"leader": str(status.is_leader).lower(), "leader_addr": status.leader},
        "raft": {"applied_index": str(status.applied_index), "last_log_index": str(status.last_index)},
    }
    return call.json(
        {
            "Config": config,
            "DebugConfig": debug_config(parts),
            "Coord": render_coord(parts.log.view(), node.name),
            "Member": own_member(call),
            "Stats": stats,
            "Meta": dict(node.meta),
            "xDS": _render_xds(parts.xds_port()),
        }
    )


def _render_xds(port: int) -> dict[str, object]:
    supported = {"envoy": ENVOY_VERSIONS} if port > 0 else {}
    return {"Port": port, "Ports": {"Plaintext": port, "TLS": -1}, "SupportedProxies": supported}


async def list_services(call: Call) -> Reply:
    rows = call.read_filter.filter(call.parts.agent.services(), can_read.service)
    shown = {row.id: render_agent_service(row) for row in rows}
    return call.json({key: row for key, row in shown.items() if call.matches(row)})


async def list_checks(call: Call) -> Reply:
    rows = call.read_filter.filter(call.parts.agent.checks(), can_read.check)
    shown = {row.id: _render_local_check(call, row) for row in rows}
    return call.json({key: row for key, row in shown.items() if call.matches(row)})


def _render_local_check(call: Call, row: Check) -> HealthCheck:
    """Renders a check with its latest output and, if it is not passing, the time when it last passed.

    `LastPassing` is Weft's own field, for troubleshooting.
    """
    shown = render_check(call.parts.runner.with_latest_output(row))
    ago_s = None if row.status == PASSING else call.parts.runner.seconds_since_pass(row)
    if ago_s is not None:
        shown["LastPassing"] = rfc3339_ms(round((call.parts.clock.wall() - ago_s) * 1000))
    return shown


async def register_service(call: Call) -> Reply:
    """Registers a service on this node.

    The response is empty, as in Consul. With `?credential` it holds the instance's credential, which cannot
    be read again.
    """
    replace = call.query.boolean("replace-existing-checks")
    # Drop the saved tokens of instances that are gone, for example after a critical check removed them.
    await call.parts.tokens.prune()
    key = await call.parts.agent.register(
        call.body,
        call.caller,
        replace_checks=replace,
        is_from_here=call.is_local,
        is_plain=is_plain_http(call.headers),
        registrant=call.parts.machine.own_registrant(call.caller, secret_of(call), is_local=call.is_local),
    )
    _, _, service_id = split_instance_key(key)
    runs = call.caller.runs
    if not (runs and runs.is_ended_token):  # its own secret is saved already
        secret = extract_token(call.query.text("token"), call.headers)
        await call.parts.tokens.save_service_token(service_id, secret, is_local=call.is_local or bool(runs))
    call.parts.runner.sync()
    rows = (
        call.parts.log.view()[SERVICES].get((call.parts.agent.node.name, instance_id))
        for instance_id in (service_id, sidecar_id(service_id))
    )
    configs = (parse_object(row.proxy.config_json, "Proxy.Config") for row in rows if row and row.proxy)
    header = warning_header([": ".join(remark) for config in configs for remark in ignored_config(config)])
    if not call.query.flag("credential"):
        return Reply(headers=header)
    credential = await call.parts.credentials.mint(key, call.caller.accessor_id)
    await call.parts.tokens.save_credential_digest(service_id, secret_digest(credential.secret).hex())
    return Reply(200, credential.to_json(), JSON_TYPE, {"Cache-Control": "no-store"} | header)


async def deregister_service(call: Call) -> Reply:
    await call.parts.agent.deregister(call.require_name("Missing service ID"), call.caller)
    await call.parts.tokens.prune()
    call.parts.runner.sync()
    return Reply()


async def register_check(call: Call) -> Reply:
    spec = call.parse_body(read_check)
    if spec is None:
        raise BadRequest("Missing check name")
    await call.parts.agent.register_check(
        spec, call.caller, is_from_here=call.is_local, is_plain=is_plain_http(call.headers)
    )
    if spec.type == "alias":  # an alias check reads its target with this token
        secret = extract_token(call.query.text("token"), call.headers)
        await call.parts.tokens.save_service_token(key_for_check(spec.id or spec.name), secret)
    call.parts.runner.sync()
    return Reply()


async def deregister_check(call: Call) -> Reply:
    await call.parts.agent.deregister_check(call.require_name("Missing check ID"), call.caller)
    call.parts.runner.sync()
    return Reply()


async def set_node_maintenance(call: Call) -> Reply:
    await call.parts.agent.set_node_maintenance(_parse_enable(call), call.query.text("reason"), call.caller)
    return Reply()


async def set_service_maintenance(call: Call) -> Reply:
    service_id = call.require_name("Missing service ID")
    enable = _parse_enable(call)
    reason = call.query.text("reason")
    await call.parts.agent.set_service_maintenance(service_id, enable, reason, call.caller)
    return Reply()


def _parse_enable(call: Call) -> bool:
    """Parses the required `?enable=`. Raises BadRequest, with the same messages as Consul."""
    if not call.query.text("enable"):
        raise BadRequest("Missing value for enable")
    try:
        return call.query.boolean("enable")
    except BadRequest:
        raise BadRequest(f'Invalid value for enable: "{call.query.text("enable")[:50]}"') from None


def ttl_handler(verb: str) -> CallHandler:
    async def handler(call: Call) -> Reply:
        await _report_status(call, STATUS_BY_VERB[verb], call.query.text("note"))
        return Reply()

    return handler


async def update_check(call: Call) -> Reply:
    status, output = call.parse_body(_parse_check_update)
    if status not in STATUSES:
        raise BadRequest(f"Invalid check status: '{status[:50]}'")
    await _report_status(call, status, output)
    return Reply()


def _parse_check_update(fields: Fields) -> tuple[str, str]:
    return fields.text("Status"), fields.text("Output")


async def _report_status(call: Call, status: str, output: str) -> None:
    check_id = call.require_name("Missing check ID")
    check = call.parts.agent.check(check_id)
    require_check_write(call.caller, check)
    await record_if_missing(
        call.parts, call.caller, secret_of(call), check.service_id, is_local=call.is_local
    )
    try:
        await call.parts.runner.update_ttl(check_id, status, output, is_alive=call.query.boolean("alive"))
    except RowNotFound:
        raise UnknownCheck(f'Unknown check ID "{check_id}"') from None
