"""Checks the rollback of a canary and the undo of a change, before and after the step."""
