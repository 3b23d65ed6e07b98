"""The one health prober. Agents and supervisors send its probes by `http1` and `http2`. A sidecar sends them
through its pools, so that they take the way of requests."""
