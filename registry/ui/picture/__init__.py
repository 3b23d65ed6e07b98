"""The mesh graph. `fold.py` chooses the services to show, and `layout.py` places them. Sans-IO."""
