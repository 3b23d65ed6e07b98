"""What commands ask of the HTTP API, with their options for it. Begin with `api_options.py`."""
