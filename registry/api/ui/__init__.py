"""What the HTTP server has for browsers: the files of the UI, sessions, and `/v1/internal/ui/*`."""
