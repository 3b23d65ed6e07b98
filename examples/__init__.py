"""A small shop whose services know nothing of the mesh, and the demo that runs them in one."""
