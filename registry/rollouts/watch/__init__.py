"""`weft apply --watch` on the leader: undoes a config change if it harms calls. Read `runner.py` first."""
