"""Translates the state of a Consul datacenter (`translate.py`), and plans the bridge to it (`bridge.py`)."""
