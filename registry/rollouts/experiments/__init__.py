"""Stops fault injection experiments (`weft chaos`) on the leader, and counts the faults that they inject."""
