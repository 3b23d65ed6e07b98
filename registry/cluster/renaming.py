"""Moves a server's services and checks when the server restarts under another node name.

Otherwise the old node would keep its last status for ever, because nobody runs its checks.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from ..catalog.command import Builder
from ..catalog.cross_table.registrations import deregister_node, register
from ..catalog.limits import CHECKS_PER_COMMAND_MAX
from ..catalog.rows import NO_INDEXES
from ..catalog.servers import ID_META, SERVER_SERVICE, server_rows
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, CHECKS_BY_SERVICE, NODE_ALIVE_ID, Check
from ..catalog.tables.nodes import Node
from ..catalog.tables.services import SERVICES


def server_node_names(state: State, server_id: str) -> list[str]:
    """Nodes under which the server has registered itself, the newest first."""
    rows = [row for row in server_rows(state) if server_id and row.meta[ID_META] == server_id]
    return [row.node for row in sorted(rows, key=lambda row: row.indexes.modify, reverse=True)]


def rename_commands(state: State, old: str, node: Node) -> Iterator[Builder]:
    """Yields the commands that copy the missing rows from `old` to `node`, and then remove `old`."""
    here = {row.id for row in state[SERVICES].prefix((node.name,))} | {SERVER_SERVICE}
    for row in state[SERVICES].prefix((old,)):
        if row.id not in here:
            service = replace(row, node=node.name, indexes=NO_INDEXES)
            for checks in _check_batches(state, old, row.id, node.name):
                yield partial(register, node=node, services=[service], checks=checks)
    for checks in _check_batches(state, old, "", node.name):
        yield partial(register, node=node, checks=checks)
    yield partial(deregister_node, node=old)


def _check_batches(state: State, old: str, service_id: str, new: str) -> Iterator[list[Check]]:
    """Yields the checks to move, in batches that each fit one log command. Yields one empty batch if none."""
    rows = [
        _move_check(row, new)
        for row in state[CHECKS_BY_SERVICE].prefix((old, service_id))
        if row.id != NODE_ALIVE_ID and (new, row.id) not in state[CHECKS]
    ]
    for first in range(0, max(len(rows), 1), CHECKS_PER_COMMAND_MAX):
        yield rows[first : first + CHECKS_PER_COMMAND_MAX]


def _move_check(row: Check, new: str) -> Check:
    definition = row.definition
    if definition.alias_node == row.node:
        definition = replace(definition, alias_node=new)
    return replace(row, node=new, definition=definition, indexes=NO_INDEXES)
