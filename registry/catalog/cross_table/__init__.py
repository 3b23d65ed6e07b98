"""Commands that write several tables. Read `registrations.py` first."""
