"""The requirements that pyproject.toml declares."""

import tomllib

from packaging.requirements import Requirement

from release.version import PROJECT

CONFIG = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
RUNTIME = [Requirement(text) for text in CONFIG["dependencies"]]
