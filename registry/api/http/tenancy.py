"""Refuses a body that names a namespace or a partition. Ignoring one would widen the write to the cluster."""

from ...local_services.fields import Fields
from .errors import BadRequest

OURS = ("", "default")


def require_default_tenancy(fields: Fields) -> None:
    """Consumes the fields Namespace and Partition. Raises BadRequest."""
    for name in "Namespace", "Partition":
        require_default(fields, name)


def require_default(fields: Fields, name: str, welcome: tuple[str, ...] = OURS) -> None:
    """Consumes one field that names a namespace or a partition. Raises BadRequest."""
    if fields.text(name) not in welcome:
        raise BadRequest(
            f'{fields.path(name)}: Weft has only "default", so this would apply to the whole cluster; '
            "to ask for that, omit the field"
        )
