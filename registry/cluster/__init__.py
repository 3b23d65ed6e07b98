"""What running a cluster takes besides consensus.

`bootstrap` brings servers together at their first start. `leader_loop` does the leader's periodic work.
`archive` and `restore` handle snapshot files. `recovery` mends a cluster that has lost its quorum.
"""
