"""Only `weft.kernel.dialling` connects to a name, so that no silent address uses up a deadline.

aiohttp and grpcio race a name's addresses by themselves.
"""

import ast

from tests.support.sources import sources

DIALLERS = {"create_connection", "open_connection", "sock_connect", "start_connection", "urlopen"}
DIALLERS |= {"HTTPConnection", "HTTPSConnection"}
OURS = {"dialling.create_connection", "dialling.open_connection", "control.open_connection"}
EXEMPT = {"weft.kernel.dialling"}


def test_only_dialling_module_opens_connections() -> None:
    wrong = [
        f"{source.path}:{node.lineno}"
        for source in sources()
        if source.name not in EXEMPT and any(it in source.text for it in DIALLERS)
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call)
        and (called := ast.unparse(node.func)).rpartition(".")[2] in DIALLERS
        and called not in OURS
    ]
    assert not wrong, (
        f"call dialling.create_connection, or weft.kernel.outgoing.connecting in blocking code: {wrong}"
    )
