"""Compiles the resources that a gateway needs beyond those of a sidecar. Begin with `roles`. Sans-IO."""
