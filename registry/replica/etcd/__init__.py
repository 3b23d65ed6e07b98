"""Stores the registry's log in an existing etcd (3.4 or newer), behind the same interface as Raft.

`engine` implements `port.Log`. `layout` and `order` decide keys and the order of batches without IO. `client`
speaks etcd's API, `leader_lease` fences the leader, and `snapshots` writes snapshots and trims the log.
"""
