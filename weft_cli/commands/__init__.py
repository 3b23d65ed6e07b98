"""Each command in `program.TASKS` has a module here, which exports the click command as `command`.

The other modules hold parts of large commands. Begin with `members.py`, a short example.
"""
