"""The one way back, for the rollback of a canary and the undo of a change. Read `runner.py` first."""
