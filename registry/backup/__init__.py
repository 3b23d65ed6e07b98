"""Snapshots, backups, restores and the recovery of a lost majority."""
