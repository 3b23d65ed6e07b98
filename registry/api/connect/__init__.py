"""Consul's mesh API: config entries, intentions, certificates and peerings. Start with `config.py`."""
