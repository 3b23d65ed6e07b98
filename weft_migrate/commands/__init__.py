"""The command `weft migrate`, which `weft_cli/program.py` finds by name."""
