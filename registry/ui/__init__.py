"""The web UI. Its pages are clients of the HTTP API, and start in `static/app.js`.

`files.py` loads the static files, `picture/` lays out the mesh graph, and `prometheus.py` fetches metrics.
"""
