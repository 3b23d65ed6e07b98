"""Call statistics from the sidecars: a minute of reports and an hour of counters. Sans-IO.

The leader holds them in memory for all servers. They never enter the Raft log. Read `tally.py` first.
"""
