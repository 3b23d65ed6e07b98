"""One module for each command in `program.TASKS`, which exports it as `command`.
The other modules hold parts of large commands. Begin with `members.py`, a short example.
"""
