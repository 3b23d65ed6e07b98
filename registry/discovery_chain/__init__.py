"""The discovery chain of a service: router -> splitter -> resolver, down to targets. Sans-IO.

Begin with `chain`, which defines the graph. `compile` builds it from config entries.
"""
