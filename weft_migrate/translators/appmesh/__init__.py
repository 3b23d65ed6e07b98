"""Translates AWS App Mesh, as its API of 2019-01-25 describes it. Begin with `translate.py`."""
