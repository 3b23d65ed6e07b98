"""The checks of `weft doctor`, and the bundle of `weft debug`. Begin with `finding.py`, then `causes.py`.
The command itself checks the Python installation.
"""
