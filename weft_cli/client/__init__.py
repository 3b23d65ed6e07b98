"""The client of the HTTP API that commands use."""
