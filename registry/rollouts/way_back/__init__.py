"""Carries out and checks the automatic rollback of a canary or a config change. Read `runner.py` first."""
