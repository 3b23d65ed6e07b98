"""Plans, atomic changes, their history, and learned intentions."""
