"""Translates the networking, security and telemetry resources of Istio. Begin with `translate.py`."""
