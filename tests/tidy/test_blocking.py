"""No coroutine waits for a disk or a resolver. ruff's ASYNC rules know only the standard library's calls."""

import ast

from tests.support.sources import sources

BLOCKING = {"write_private", "atomic_write", "fsync", "fdatasync", "disk_usage", "disk_space", "own_address"}
BLOCKING |= {"read_private", "read_bounded", "read_secret", "read_token", "default_context", "grpc_roots"}
BLOCKING |= {"socket.getaddrinfo", "gethostbyname", "getfqdn", "machine_context", "machine_roots"}
BLOCKING |= {"sync_directory", "check_room"}
AT_START = {"registry.processes.agent._init_membership"}  # nothing is served yet


def calls_of(node):
    """The calls that run in this function itself."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            if isinstance(child, ast.Call):
                yield child
            yield from calls_of(child)


def test_coroutines_make_no_blocking_calls():
    wrong = [
        f"{source.path}:{call.lineno}"
        for source in sources()
        if "async def" in source.text and any(it in source.text for it in BLOCKING)
        for node in ast.walk(source.tree)
        if isinstance(node, ast.AsyncFunctionDef) and f"{source.name}.{node.name}" not in AT_START
        for call in calls_of(node)
        if BLOCKING & {called := ast.unparse(call.func), called.rpartition(".")[2]}
    ]
    assert not wrong, f"use weft.kernel.blocking or weft.kernel.saver: {wrong}"
