"""Benchmarks: Weft side by side with the best of its field, in one run on one machine.

    python -m bench                     measures all of docs/reference/benchmarks.md, and writes it
    python -m bench --only rest         prints one part; `sidecar` names all workloads
    python -m bench --before ../old     prints what has changed since another checkout

`parts` lists what can be measured, `sections` what the page shows of it, and `recording` joins them.

The load generator, the backend, each proxy and this harness are separate processes. What is measured is
the CPU that the operating system charged to the proxies, per request, and what the callers saw.
"""
