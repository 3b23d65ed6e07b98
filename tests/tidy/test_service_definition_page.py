"""The reference of service definitions lists every field that the parser reads."""

import re

from registry.api.openapi.typed import named_types
from registry.local_services.service_definition import INLINE, ServiceDefinition
from tests.support.sources import PROJECT

PAGES = [PROJECT / "docs" / "reference" / name for name in ("service-definition.md", "checks.md")]


def test_every_service_definition_field_is_documented() -> None:
    kinds = (*named_types(ServiceDefinition), *INLINE)
    read = {name for kind in kinds for name in kind.__annotations__}
    read.update(name for kind in kinds if hasattr(kind, "reading") for name in kind.reading.ignores)
    assert {"EnableTagOverride", "LocalBindSocketMode", "H2PING", "SidecarService", "Token"} <= read

    first_cells = re.findall(r"^\| (`[^|]+)", "".join(page.read_text() for page in PAGES), re.M)
    assert read - set(re.findall(r"\w+", " ".join(first_cells))) == set()
