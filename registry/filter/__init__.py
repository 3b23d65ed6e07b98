"""Consul's filter expressions. Start with `expression`, which compiles one into a row predicate. Sans-IO."""
