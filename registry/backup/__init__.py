"""Backups, restores and the recovery from a lost quorum. Read `archive`, the file format, first.

`snapshot_saver` and `files` write backups, and `verification` checks them. `restore` loads a snapshot into a
running cluster. `recovery` works on the data directory of a stopped server.
"""
