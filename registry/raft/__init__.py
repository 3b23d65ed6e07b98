"""Raft: messages and ticks go in, and a `Ready` with the I/O to do comes out. Read `node.py` first. Sans-IO.

The driver of a `Node` owns the disk, the network and the clock. It calls `tick` at a fixed rate, `step` for
each message, and `propose` and `read` for clients. It then performs the I/O, as `ready.py` describes.

"§5.4" cites the paper "In Search of an Understandable Consensus Algorithm" (extended version). "Thesis 6.4"
cites Diego Ongaro's dissertation.
"""
