"""Metrics, traces, the access log and taps. Begin with `stats`, whose counters `prometheus` renders.

The data path puts ended requests into `sinks`. `otlp`, `access_log` and `tap_feed` read from there.
"""
