"""What all routes share: requests, guards, blocking reads and responses."""
