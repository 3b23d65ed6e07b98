"""The "judge": compares two samples of calls to tell if a canary or a config change does harm. Sans-IO."""
