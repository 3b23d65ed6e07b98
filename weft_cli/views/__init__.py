"""Formats the output of commands: tables, figures and graphs. Begin with `output.py`."""
