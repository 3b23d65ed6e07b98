"""Sans-IO. What sidecars measure of the calls between services: a minute of reports and an hour of counters.

The leader holds them in memory for all servers. They never enter the log.
"""
