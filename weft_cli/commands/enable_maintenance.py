"""Keeps an instance in maintenance mode when `weft enable` gives it a new id or registry.

The maintenance ends when the instance is removed. An instance that stops in maintenance stays registered. So
whatever ends its record must also deregister it.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from weft.api_client import local_secret
from weft.api_client.client import ADDRESS_DEFAULT, ApiClient
from weft.api_client.instances import remove_instance
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.protocol.supervised import DRAIN_REASON
from weft_instance.supervisor.instance import Instance, Registration, maintenance_reasons

from ..units import systemd
from ..units.records import Record
from ..views.output import say

TIMEOUT_S = 5.0  # a registry that hangs must not hold up a removal


@contextmanager
def carried_over(old: Record | None, api: ApiClient, new: Instance) -> Iterator[None]:
    """Surrounds the restart that replaces `old` by `new` at `api`. Raises WeftError.

    If `old` is in maintenance, `new` is so before it starts. Afterwards, only the one that runs is listed.
    """
    has_moved = old is not None and _address(old) != api.registry
    if old is None or (old.id == new.id and not has_moved):
        yield
        return
    try:
        source = client_of(old) if has_moved else api.fresh_copy(TIMEOUT_S)
        reason = _operators_reason(source, old)
    except WeftError as error:
        problem = f"cannot tell whether {old.id} is in maintenance ({error})"
        if not has_moved:
            raise EnvironmentProblem(f"{problem}; try again later; nothing has changed") from None
        say(f"warning: {problem}; {new.id} starts without it", err=True)  # that registry may be gone for good
        reason = ""
    is_held = bool(reason and _operators_reason(api, Record(old.key, new.id)))
    if not reason or (is_held and old.id == new.id):  # the latter is one agent under two addresses
        yield
        return
    if Registration(api, new).seems_alive():
        raise EnvironmentProblem(f"{new.id} already runs; stop it, or use another --id; nothing has changed")
    try:
        if not is_held:
            _register_in_maintenance(api, new, reason)
        yield
    except WeftError:
        if not is_held:
            with suppress(WeftError):
                remove_instance(api, new.id)
        raise
    say(f"{new.id} stays in maintenance; end that with: weft maint --disable --service {new.id}", err=True)
    end(old, source)


def end(record: Record, api: ApiClient | None = None) -> None:
    """Like `deregister`, but only warns."""
    if doubt := deregister(record, api):
        say(f"warning: {doubt}", err=True)


def deregister(record: Record, api: ApiClient | None = None) -> str:
    """Deregisters a stopped instance that has stayed registered for its maintenance.

    Returns why the catalog may still list it, or "".
    """
    try:
        api = api or client_of(record)
        if _reasons(api, record):
            remove_instance(api, record.id)
    except WeftError as error:
        return (
            f"failed to deregister {record.id} ({error}); it may stay listed "
            f"until you run: weft services deregister {record.id} --http-addr {_address(record)}"
        )
    if outage := Registration(api, Instance(record.service, record.id)).detect_outage():
        return f"the catalog may list {record.id} until its agent reaches the servers again ({outage})"
    return ""


def _register_in_maintenance(api: ApiClient, instance: Instance, reason: str) -> None:
    # Without its sidecar, so that no caller can try it between the two writes.
    body = {name: value for name, value in instance.definition().items() if name != "Connect"}
    api.call("PUT", "/v1/agent/service/register", {}, body)
    api.call("PUT", f"/v1/agent/service/maintenance/{instance.id}", {"enable": "true", "reason": reason})


def _operators_reason(api: ApiClient, record: Record) -> str:
    """Returns why an operator has put the instance into maintenance, or "". A drain ends with any restart."""
    return next((reason for reason in _reasons(api, record) if reason != DRAIN_REASON), "")


def _reasons(api: ApiClient, record: Record) -> list[str]:
    return list(maintenance_reasons(api, Instance(record.service, record.id)).values())


def _address(record: Record) -> str:
    return record.registry or f"http://{ADDRESS_DEFAULT}"


def client_of(record: Record) -> ApiClient:
    token = systemd.read(systemd.sidecar_files(record.key)[1]).strip()
    api = ApiClient(_address(record), token, timeout_s=TIMEOUT_S).without_waiting()
    return local_secret.in_place_of_token(api, record.service)  # the stored token may have ended
