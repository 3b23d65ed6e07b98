"""Keys, sessions, transactions and events."""
