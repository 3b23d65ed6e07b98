"""Works out what a write does, by comparing the states before and after it. Sans-IO.

`effect.py` has the one answer that plans, writes and restores give. `repeats.py` finds it for a repeat.
"""
