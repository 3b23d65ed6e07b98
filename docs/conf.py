"""Sphinx's settings for `make docs`, which builds the manual into site/.

The source directory is the project's root, so that links to SECURITY.md and its neighbours work.
The pages hold no syntax of Sphinx. docs/README.md gives the menu. The design pages are built too,
but have only their own index.
"""

import re
from pathlib import Path

from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx

project = "Weft"
extensions = ["myst_parser"]
root_doc = "docs/README"
include_patterns = [
    "docs/**.md",
    "*.md",
    "cluster-compose/README.md",
    "tests/FEATURES.md",
    "tests/interop/grpc_differential/README.md",
    "tests/proving/README.md",
    "tests/simulation/mesh/README.md",
]
exclude_patterns = [".*", "dist", "site"]

myst_heading_anchors = 6
smartquotes = False  # they would turn the two hyphens of a flag into a dash
highlight_language = "none"
# Examples may elide text with "…". Pages for developers need no place in the menu.
suppress_warnings = ["misc.highlighting_failure", "toc.not_included"]

html_theme = "furo"
html_title = "Weft"
html_copy_source = False
html_show_copyright = False
html_use_index = False

_LISTED_PAGE = re.compile(r"\[([^]]+)\]\(([^)#]+)\.md\)")


def _add_menu(app: Sphinx, name: str, source: list[str]) -> None:
    """Makes a part of the menu from each section of the index."""
    if name != root_doc:
        return
    for section in source[0].split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = "\n".join(f"{title} <{page}>" for title, page in _LISTED_PAGE.findall(section))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def _unlink_directories(app: Sphinx, page: nodes.document) -> None:
    """Leaves only the text of a link to a directory. MyST makes a download of a link to a file."""
    folder = Path(page["source"]).parent
    for link in list(page.findall(pending_xref)):
        if link["refdomain"] != "doc" and (folder / link["reftarget"]).is_dir():
            link.replace_self(link.children)


def _add_front_page(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        redirect = f'<meta http-equiv="refresh" content="0; url={root_doc}.html">'
        Path(app.outdir, "index.html").write_text(f"<!doctype html><title>{project}</title>{redirect}\n")


def setup(app: Sphinx) -> None:
    app.connect("source-read", _add_menu)
    app.connect("doctree-read", _unlink_directories)
    app.connect("build-finished", _add_front_page)
