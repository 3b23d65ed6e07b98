"""Translates the networking, security and telemetry resources of Istio."""
