"""Parses Consul's HCL and JSON files that define services and checks. Sans-IO.

Definitions use the same reader and rules as the HTTP API. Other keys of Consul's agent are reported and
ignored. A key that Consul does not know is refused.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import orjson

from weft.formats.hcl import loads
from weft.formats.reader import read
from weft.kernel.errors import UsageError
from weft.kernel.limits import SIDECAR_PORTS

from ..catalog.tables.checks import Check, validate_check
from ..catalog.tables.services import validate_service
from ..errors import InvalidCommand
from .check_definition import CheckDefinitionBody, CheckSpec, to_check_spec
from .consul_keys import classify_keys, flatten, replacement_for
from .definition_shapes import (
    FILE_BYTES_MAX,
    Body,
    describe_block,
    get_field,
    split_definitions,
    to_api_bodies,
)
from .errors import InvalidDefinition
from .service_definition import NodeRef, ServiceSpec, parse_service
from .sidecar_service import LOOPBACK, expand_sidecar
from .validation import check_service

Permit = Callable[[Check], None]
"""Raises InvalidDefinition for a check that this machine may not run."""


def allow_any_check(_row: Check) -> None:
    """Permits every check."""


@dataclass(frozen=True, slots=True)
class FileService:
    spec: ServiceSpec
    file: str
    token: str = field(default="", repr=False)


@dataclass(slots=True)
class Definitions:
    """The services and checks that the definition files declare.

    `ignored` has messages about settings without effect, and `errors` about invalid files.
    """

    services: list[FileService] = field(default_factory=list)
    checks: list[CheckSpec] = field(default_factory=list)
    ignored: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    files: dict[tuple[str, str], str] = field(default_factory=dict)  # ("service" or "check", id) -> file

    def add(self, file: str, text: str, home: NodeRef, permit: Permit = allow_any_check) -> None:
        """Adds all of a file's definitions, or none. Raises UsageError with the file, block and field."""
        self.add_document(file, loads(text, file, bytes_max=FILE_BYTES_MAX), home, permit)

    def add_document(
        self, file: str, document: Body, home: NodeRef, permit: Permit = allow_any_check
    ) -> None:
        ours, others = split_definitions(document)
        settings = flatten(others)
        classify_keys(settings, file)
        services = [_parse_service(file, body, home, permit) for body in to_api_bodies(ours, "service", file)]
        checks = [_parse_check(file, body, home, permit) for body in to_api_bodies(ours, "check", file)]
        keys = [("service", service.spec.service.id) for service in services]
        keys += [("check", check.id or check.name) for check in checks]
        new: dict[tuple[str, str], str] = {}
        for kind, name in keys:
            if first := new.get((kind, name)) or self.files.get((kind, name)):
                raise InvalidDefinition(
                    f'{file}: {kind} "{name[:100]}": is defined twice, first in {first}: use unique ids'
                )
            new[kind, name] = file
        self.files |= new
        self.services += services
        self.checks += checks
        if settings:
            named = (
                f"{key} (set {replacement_for(key)})" if replacement_for(key) else key
                for key in sorted(settings)
            )
            self.ignored.append(f"{file}: without effect here: {', '.join(named)}")

    def raise_errors(self) -> None:
        if self.errors:
            more = f" (and {len(self.errors) - 1} more)" if self.errors[1:] else ""
            raise InvalidDefinition(self.errors[0] + more)


def with_sidecar(spec: ServiceSpec) -> list[ServiceSpec]:
    """Returns the service and its sidecar, if it has one. Raises InvalidDefinition.

    The sidecar's port and address are placeholders, because only its registration chooses them.
    """
    return [spec, expand_sidecar(spec, SIDECAR_PORTS[0], LOOPBACK)] if spec.sidecar else [spec]


def _parse_service(file: str, body: Body, home: NodeRef, permit: Permit) -> FileService:
    with _error_context(file, "service", body):
        token = get_field(body, "token") or ""
        if not isinstance(token, str):
            raise InvalidDefinition("token must be a string")
        spec = parse_service(orjson.dumps(body), home)
        for service_spec in with_sidecar(spec):
            validate_service(service_spec.service)
            check_service(service_spec.service, LOOPBACK)
            for row in service_spec.checks:
                validate_check(row)
                permit(row)
    return FileService(spec, file, token)


def _parse_check(file: str, body: Body, home: NodeRef, permit: Permit) -> CheckSpec:
    with _error_context(file, "check", body):
        spec = to_check_spec(read(CheckDefinitionBody, body))
        if spec is None or not spec.name:
            raise InvalidDefinition("Missing check name")
        row = spec.to_check(home.node, spec.service_id, spec.name, spec.name)
        validate_check(row)
        permit(row)
    return spec


@contextmanager
def _error_context(file: str, kind: str, body: Body) -> Iterator[None]:
    try:
        yield
    except (UsageError, InvalidCommand, orjson.JSONEncodeError) as error:
        raise InvalidDefinition(f"{describe_block(body, kind, file)}: {error}") from None
