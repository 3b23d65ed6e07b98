"""Finds the successes that a watched change has cost. A total outage reports no failures.

`tracker.py` sums the reports into `counts.py`, and cuts time into spans. `rates.py` compares one edge's
span with its baseline. `losses.py` decides what the rates of one proxy's edges prove.
"""
