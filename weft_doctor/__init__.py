"""Diagnosis: the checks of `weft doctor` and `weft status`, and the archive of `weft debug`.

Begin with `finding.py`, then `causes.py`. `commands/doctor.py` itself checks the Python installation.
"""
