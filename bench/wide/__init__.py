"""Times each command, and each route behind the UI's pages, on a catalog and on one ten times as large.

`cases` lists them, `catalog` fills the server, `run` measures, and `table` prints.
"""
