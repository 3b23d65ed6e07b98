"""Intentions decide which service may call which. Start with `match`, then `precedence`. Sans-IO."""
