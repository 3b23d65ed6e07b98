"""Runs the commands of the release in argv[1], each in a fork. That saves half a second of imports each.

It first prints which of the commands in argv[2:] the release has. Then it reads the words of one command
from each line, and prints its pid and its exit code. The command writes to the file `output`.
"""

import gc
import json
import os
import sys
from importlib import import_module
from pathlib import Path

import click

LAZY = ("registry.backup.files", "registry.changes.upgrade", "sidecar.app")


def has_command(root, path):
    command = root
    for word in path.split():
        command = isinstance(command, click.Group) and command.get_command(click.Context(command), word)
    return bool(command)


def serve():
    """Returns the command's words in each child, and None at the end of the input."""
    for line in sys.stdin:
        if not (pid := os.fork()):
            return json.loads(line)
        print(pid, flush=True)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
    return None


def main():
    _, sys.path[0], *paths = sys.argv
    program = import_module("weft_cli.program" if Path(sys.path[0], "weft_cli").is_dir() else "weft.cli")
    assert program.__file__.startswith(sys.path[0])
    print(json.dumps([it for it in paths if has_command(program.root, it)]), flush=True)
    for name in LAZY:
        if Path(sys.path[0], f"{name.replace('.', '/')}.py").exists():
            import_module(name)
    gc.freeze()
    if words := serve():
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(os.open("output", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), 1)
        os.dup2(1, 2)
        # A supervisor starts its children as it was started itself.
        start = f"import sys; sys.path[0] = {sys.path[0]!r}; from weft.cli import main; sys.exit(main())"
        sys.orig_argv, sys.argv = [sys.executable, "-c", start, *words], ["-c", *words]
        sys.exit(program.main())


if __name__ == "__main__":
    main()
