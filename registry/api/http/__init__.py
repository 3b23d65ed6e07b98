"""The code that all routes share. It imports no handler. Start with `route.py` and `handling.py`."""
