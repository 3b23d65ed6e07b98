"""Installs, controls and inspects Weft's systemd units on this machine. Begin with `systemd.py`."""
