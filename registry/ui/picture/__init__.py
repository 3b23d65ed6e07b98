"""Sans-IO. The picture of the mesh: which services it shows, and where."""
