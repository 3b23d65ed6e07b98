"""`/v1/agent/machine`: tells local commands the node's name, and the file of the machine's secret key.

It also records which token has registered a server's own instance, if an upgrade or a restore left no record.
"""

from weft.answers.agent import LocalMachine

from ...acl.caller import Caller
from ...catalog.tables.credentials import CREDENTIALS
from ...catalog.tables.registrants import REGISTRANTS
from ..http.declare import Routes
from ..http.errors import Forbidden
from ..http.handling import Call, Dependencies
from ..http.operation import Rights
from ..http.permission import OPEN
from ..http.respond import Reply
from ..http.route import diagnostic

ROUTES = Routes("agent")


@ROUTES.add(
    "GET /v1/agent/machine",
    OPEN,
    LocalMachine,
    Rights("none, but the call must come from this machine"),
    diagnostic,
)
async def get_machine(call: Call) -> Reply:
    """Find this machine's key."""
    if not call.is_local:
        raise Forbidden("/v1/agent/machine is available only from this machine")
    await call.parts.machine.wait_for_key_file()
    shown: LocalMachine = {
        "Node": call.parts.agent.node.name,
        "KeyFile": str(call.parts.machine.key_file or ""),
    }
    if call.parts.machine.stands_for_local_secret(call.token.sent):
        shown["Instances"] = {row.id: row.entry for row in call.parts.agent.services()}
        shown["Generations"] = dict(call.parts.machine.generations)
    return call.json(shown)


async def record_if_missing(
    parts: Dependencies, caller: Caller, secret: str, service_id: str, *, is_local: bool
) -> None:
    """Records the registrant of a server's instance that has none, as after an upgrade or a restore.

    That is the token which has obtained its credential. Raises what Log.propose raises.
    """
    state = parts.log.view()
    credential = state[CREDENTIALS].get((parts.agent.instance_key(service_id),))
    if credential is None or credential.accessor_id != caller.accessor_id:
        return
    if (parts.agent.node.name, service_id) in state[REGISTRANTS]:
        return
    if registrant := parts.machine.own_registrant(caller, secret, is_local=is_local):
        await parts.agent.record_registrant(parts.agent.service(service_id).application_id, registrant)
