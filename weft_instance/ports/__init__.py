"""Closes applications' ports to other machines. docs/design/ports.md has the reasons.

A `firewall` is the rule in the kernel. A supervisor with the right loads its own. Weft's units lack that
right, so the machine's `holder` loads one for all of them. It imports little, to stay small.
"""
