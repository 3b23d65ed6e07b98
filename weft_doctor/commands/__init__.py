"""The commands `weft doctor`, `weft status` and `weft debug`, which `weft_cli/program.py` finds by name."""
