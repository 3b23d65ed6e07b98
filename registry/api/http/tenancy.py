"""Refuses a body that names a namespace or a partition. Ignoring one would widen the write to the cluster."""

from typing import Annotated, NotRequired, TypedDict

from weft.answers.marks import UNLISTED, ReadBy
from weft.formats.reader import read

from .errors import BadRequest

OURS = ("", "default")


def refuse_other(value: object, path: str, welcome: tuple[str, ...] = OURS) -> str:
    if (name := read(str, value, path)) not in welcome:
        raise BadRequest(
            f'{path}: Weft has only "default", so this would apply to the whole cluster; '
            "to ask for that, omit the field"
        )
    return name


Tenant = Annotated[str, ReadBy(refuse_other), UNLISTED]


class Tenancy(TypedDict):
    Namespace: NotRequired[Tenant]
    Partition: NotRequired[Tenant]
