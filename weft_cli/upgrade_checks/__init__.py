"""What `weft config check-upgrade` looks for. Each check asks servers of the previous release."""
