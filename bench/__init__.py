"""Benchmarks: Weft side by side with the best of its field, in one run on one machine.

    python -m bench                     all parts, both sides
    python -m bench --only rest         one workload; `sidecar` names them all
    python -m bench --before ../old     the workloads, also through the sidecars of another checkout
    python -m bench --only registry     three servers beside three of etcd, and one with 100,000 instances
    python -m bench --only load         uneven and overloaded instances; see `bench.uneven`
    python -m bench --side envoy        one side, for a quick look; nothing is recorded

The load generator, the backend, each proxy and this harness are separate processes. What is measured is
the CPU that the operating system charged to the proxies, per request, and what the callers saw.
"""
