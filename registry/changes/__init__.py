"""Plans a change of many config entries, and predicts its effect. Sans-IO."""
