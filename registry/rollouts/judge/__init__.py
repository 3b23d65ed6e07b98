"""Sans-IO. Compares two samples of calls."""
