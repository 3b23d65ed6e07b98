"""`make pages`."""

from . import render_all

for path, text in render_all().items():
    path.write_text(text)
