"""Keeps `weft enable` and `weft disable` from leaving a called service without any destination."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.kernel.errors import EnvironmentProblem, WeftError

from ..units.records import Record
from .enable_maintenance import TIMEOUT_S, client_of

if TYPE_CHECKING:
    from weft_instance.supervisor.instance import Instance


def check_removal(records: Sequence[Record], accept: Sequence[str]) -> None:
    if records:
        _check(client_of(records[0]), {"id": [record.id for record in records], "accept": accept})


def check_labels(
    api: ApiClient, old: Record, new: Instance, accept: Sequence[str], others: Sequence[Record] = ()
) -> None:
    """`others` are about to get the same labels."""
    meta = [f"{key}={value}" for key, value in new.meta]
    ids = [record.id for record in (old, *others)]
    query = {"id": ids, "stays": "", "tag": new.tags, "meta": meta, "accept": accept}
    _check(api.fresh_copy(TIMEOUT_S), query)


def _check(api: ApiClient, query: Mapping[str, object]) -> None:
    """Raises EnvironmentProblem. Both commands must work in an outage, so any other error passes."""
    try:
        api.call("GET", "/v1/impact/instances", query)
    except WeftError as error:
        if isinstance(error, ApiError) and error.has_code(Code.NOT_ACCEPTED):
            raise EnvironmentProblem(error.text) from None
