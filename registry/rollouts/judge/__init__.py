"""The judge of canaries and watched changes: it compares two samples of calls. Sans-IO."""
