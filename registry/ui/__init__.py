"""The web UI: its files, and what serving them takes. The pages are clients of the HTTP API."""
