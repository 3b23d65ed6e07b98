"""The admin port. Begin with `pages`, which builds the responses. `server` speaks HTTP."""
