"""The replicated state machine. Read `apply.py` first. Sans-IO.

Each file of `tables/` declares one table: its row, indexes, watch keys, commands and reads. `cross_table/`
holds the commands that write several tables. `schema` collects both. `apply`, `snapshot` and `expiry` work
from the schema, so a new table changes none of them.
"""
