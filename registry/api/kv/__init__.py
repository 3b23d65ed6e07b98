"""Keys, sessions, transactions and events. Start with `keys.py`."""
