"""The audit log records writes and refusals as a hash chain of JSON lines.

Start with `chain.py` for the format. `log.py` and `files.py` write the lines, and `verify.py` checks them.
"""
