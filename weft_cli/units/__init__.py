"""The systemd units of this machine."""
