"""Automatic rollback: the leader judges canaries, config changes and chaos experiments by their traffic.

It rolls back or stops what does harm. Config changes are judged under `weft apply --watch`.
"""
