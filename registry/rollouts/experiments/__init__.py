"""Ends experiments, and counts the faults that they inject."""
