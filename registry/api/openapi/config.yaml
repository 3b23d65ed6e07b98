title: Config entries and changes
about: One entry at a time, or many as one change with a plan, a history and an undo.
