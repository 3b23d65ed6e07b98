"""Prints constraints for the oldest versions that pyproject.toml allows: `python -m tools.lowest`."""

from tools.requirements import RUNTIME

for requirement in RUNTIME:
    (lowest,) = (bound.version for bound in requirement.specifier if bound.operator == ">=")
    print(f"{requirement.name}=={lowest}")
