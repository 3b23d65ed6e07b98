"""Folders of config entries: reading, writing, and planning them."""
