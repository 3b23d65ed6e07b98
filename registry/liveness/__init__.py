"""Detects which agents are alive. Sans-IO.

Start with `leases`, where each server tracks its agents. The leader merges the servers' reports in `detector`
and decides by `verdicts`. Only verdicts reach the log. Times are seconds of a monotonic clock.
"""
