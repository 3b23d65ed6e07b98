"""Rules for Prometheus and dashboards for Grafana. The product imports none of it."""
