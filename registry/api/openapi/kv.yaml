title: Keys, sessions and events
about: The key-value store with its locks and transactions, and user events.
