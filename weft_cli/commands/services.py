"""`weft services`: registers, deregisters and lists this node's services."""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import click
import orjson

from weft.api_client import local_secret
from weft.api_client.client import ApiClient, ApiError, errors_in_file
from weft.kernel import codes
from weft.kernel.addresses import bracket_host
from weft.kernel.errors import ConfigError, EnvironmentProblem, WeftError
from weft.kernel.files import read_text
from weft.protocol.machines import GATEWAY_KINDS, gateway_entry

from ..client import name_completion
from ..client.api_options import api_options
from ..client.enforcement import (
    ask_once,
    deregistration_query,
    enforced_option,
    expect,
    may_proxy_run,
    warn_remaining,
)
from ..client.writes import show_write
from ..options.basic import GroupedCommand
from ..options.checks import (
    GRPC_PORT,
    check_options,
    grpc_service,
    meta_option,
    parse_http_target,
    ports_option,
    require_port,
)
from ..views.output import say, show, show_result, takes_format

if TYPE_CHECKING:
    from weft.answers.catalog import Service

Body = dict[str, Any]
CHECK_INTERVAL = "1s"  # the same interval that `weft run` uses


@click.group()
def command() -> None:
    """Register and deregister services of this node."""


@command.command(cls=GroupedCommand)
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option("--name", default="", metavar="NAME", help="The service's name.")
@click.option("--id", "service_id", default="", metavar="ID", help="The instance's id.  [default: the name]")
@ports_option("The application's port.")
@click.option(
    "--address", default="", metavar="HOST", help="The application's address.  [default: the node's address]"
)
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="A tag for the instance. May be repeated.")
@meta_option
@check_options
@click.option("--sidecar", is_flag=True, help="Also register a sidecar. The agent picks its port.")
@click.option(
    "--credential",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write the instance's credential to FILE (mode 0600), for `weft sidecar`. This revokes the "
    "instance's previous credential.",
)
@enforced_option
@api_options
@takes_format
def register(
    api: ApiClient,
    form: str,
    file: Path | None,
    name: str,
    service_id: str,
    port: int | None,
    named_ports: dict[str, int],
    address: str,
    tags: tuple[str, ...],
    meta: dict[str, str],
    check_http: str | None,
    check_grpc: str | None,
    sidecar: bool,
    credential: Path | None,
) -> None:
    """Register the services and checks of FILE (HCL or JSON), or one service from options."""
    from registry.local_services.definition_shapes import describe_block

    require_port(port, check_http, check_grpc)
    options: dict[str, Any] = {
        "Name": name,
        "ID": service_id,
        "Port": port,
        "Ports": [{"Name": key, "Port": number} for key, number in named_ports.items()],
        "Address": address,
        "Tags": list(tags),
        "Meta": meta,
        "Checks": _build_checks(address or "127.0.0.1", port, named_ports, check_http, check_grpc),
        "Connect": {"SidecarService": {}} if sidecar else None,
    }
    definition = {key: value for key, value in options.items() if value}
    if bool(file) == bool(definition):
        raise click.UsageError("specify either FILE or --name and other options")
    services, checks = _read_definitions(file, api) if file else ([definition], [])
    if credential and len(services) != 1:
        raise click.UsageError(f"--credential needs exactly one service, and {file} has {len(services)}")
    holder = _client_for(api, "Service", services[0]) if credential else api
    revokes = bool(credential) and _may_be_registered(holder, services[0])  # a new credential ends the old
    done: list[Body] = []
    try:
        for kind, body in [("Service", service) for service in services] + [
            ("Check", check) for check in checks
        ]:
            with errors_in_file(describe_block(body, kind.lower(), str(file)) if file else ""):
                done.append(_register(api, kind, body, credential if kind == "Service" else None))
    finally:  # report the successes even if a later registration fails
        if done:
            lines = (f"Registered: {result.get('Service') or 'check ' + result['Check']}" for result in done)
            show_result(form, done if done[1:] else done[0], *lines)
    if revokes:
        expect(holder, "revocations")


def _client_for(api: ApiClient, kind: str, body: Body) -> ApiClient:
    """Without a token, each definition goes with the local secret of its own service."""
    from registry.local_services.definition_shapes import get_field

    if kind == "Check":
        service_id = get_field(body, "serviceid")
        return local_secret.for_instance(api, str(service_id)) if service_id else api
    name = str(get_field(body, "name", "service") or "")
    service_kind = get_field(body, "kind")
    if service_kind in GATEWAY_KINDS:
        return local_secret.for_entry(api, gateway_entry(service_kind, name))
    proxy = get_field(body, "proxy")
    destination = get_field(proxy, "destinationservicename") if isinstance(proxy, dict) else ""
    return local_secret.for_entry(api, str(destination or name))


def _may_be_registered(api: ApiClient, service: Body) -> bool:
    try:
        return bool(api.get(f"/v1/agent/service/{_id_of(service)}"))
    except WeftError as error:  # the registration may still succeed
        return not (isinstance(error, ApiError) and error.status == 404)


def _build_checks(
    address: str, port: int | None, named: dict[str, int], http: str | None, grpc: str | None
) -> list[Body]:
    host = bracket_host(address)
    checks = []
    if http is not None:
        path, other_port = parse_http_target(http)
        checks.append({"HTTP": f"http://{host}:{other_port or port}{path}"})
    if grpc is not None:
        checks.append({"GRPC": f"{host}:{named.get(GRPC_PORT, port)}/{grpc_service(grpc)}".removesuffix("/")})
    return [check | {"Interval": CHECK_INTERVAL} for check in checks]


def _register(api: ApiClient, kind: str, body: Body, credential: Path | None) -> Body:
    from registry.local_services.definition_shapes import get_field

    path = f"/v1/agent/{kind.lower()}/register"
    api = _client_for(api, kind, body)
    answer = api.write("PUT", path, {"credential": ""} if credential else {}, body)
    if credential:
        _write_credential(credential, answer)
    if codes.from_headers(api.response_headers).code is codes.Code.NOT_SAVED:
        raise EnvironmentProblem("the agent has not saved the registration; repair its disk, and repeat this")
    name = get_field(body, "name", "service")
    return {"ID": get_field(body, "checkid", "id") or name, kind: name}


def _read_definitions(file: Path, api: ApiClient) -> tuple[list[Body], list[Body]]:
    """Returns the services and checks of a definition file or of an API request body. Raises UsageError."""
    from registry.local_services.definition_shapes import (
        FILE_BYTES_MAX,
        get_field,
        split_definitions,
        to_api_bodies,
    )
    from weft.formats.hcl import loads

    label = str(file)
    document = loads(read_text(file, label, FILE_BYTES_MAX), label, bytes_max=FILE_BYTES_MAX)
    ours, others = split_definitions(document)
    if not ours or isinstance(get_field(document, "service", "services", "name"), str):
        return to_api_bodies({"service": document}, "service", label), []
    services = to_api_bodies(ours, "service", label)
    checks = to_api_bodies(ours, "check", label)
    if not services and not checks:
        raise ConfigError(f"{file}: defines no service; write one with a name and a port")
    if len(services) + len(checks) > 1:  # validate all first, so that a bad file registers nothing
        from registry.local_services.definition_files import Definitions
        from registry.local_services.service_definition import NodeRef

        Definitions().add_document(label, ours, NodeRef("", api.get("/v1/catalog/datacenters")[0]))
    if others:
        say(f"{file}: ignored keys: {', '.join(others)}", err=True)
    return services, checks


def service_ids_in(file: Path, api: ApiClient) -> list[str]:
    """Returns the ids of the services that `file` defines. Raises UsageError."""
    return list(map(_id_of, _read_definitions(file, api)[0]))


def _id_of(service: Body) -> str:
    from registry.local_services.definition_shapes import get_field

    return str(get_field(service, "id") or get_field(service, "name", "service"))


def _write_credential(path: Path, answer: Any) -> None:
    from weft.identity.credential import Credential

    Credential.from_json(orjson.dumps(answer)).write(path)


@command.command()
@click.argument("service_id", shell_complete=name_completion.complete_instances)
@enforced_option
@api_options
@takes_format
def deregister(api: ApiClient, form: str, service_id: str) -> None:
    """Remove the instance SERVICE_ID and its sidecar; its certificates are revoked."""
    api = local_secret.for_instance(api, service_id)
    warning = _supervisor_warning(api, service_id)
    query = deregistration_query(api, service_id)
    has_changed = True
    try:
        api.call("PUT", f"/v1/agent/service/deregister/{service_id}")
    except ApiError as refusal:
        if not (refusal.status == 404 and _was_deregistered(api, service_id)):
            raise
        has_changed = False
    show_write(form, {"ID": service_id}, f"Deregistered: {service_id}", has_changed=has_changed)
    if warning:
        warn_remaining(api, warning)
    expect(api, query)


def _was_deregistered(api: ApiClient, service_id: str) -> bool:
    with suppress(WeftError):
        return bool(ask_once(api, urlencode({"deregistered": service_id})).get("IsDeleted"))
    return False


def _supervisor_warning(api: ApiClient, service_id: str) -> str:
    """Returns a warning if `weft run` may undo the deregistration, or ""."""
    from weft.protocol.supervised import APPLICATION_CHECK

    try:
        checks = api.get("/v1/agent/checks", filter=f"ServiceID == {orjson.dumps(service_id).decode()}") or {}
    except WeftError as error:  # the deregistration may still succeed
        return f"cannot tell whether `weft run` registers {service_id} again: {error}"
    is_supervised = any(check["Name"] == APPLICATION_CHECK for check in checks.values())
    if is_supervised and may_proxy_run(api, service_id):
        return f"`weft run` registers {service_id} again if it still runs; stop it, or revoke its token"
    return ""


@command.command("list")
@api_options
@takes_format
def list_all(api: ApiClient, form: str) -> None:
    """List the instances registered on this node."""
    services: dict[str, Service] = api.get("/v1/agent/services")
    rows = [
        (row["ID"], row["Service"], row.get("Kind", ""), row["Port"], ",".join(row["Tags"]))
        for row in services.values()
    ]
    show(form, services, ("ID", "Service", "Kind", "Port", "Tags"), rows, "no services on this node")
