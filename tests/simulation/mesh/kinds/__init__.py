"""Each module registers some kinds of steps: operations from the manual, or faults.

A step is a function of the world and of its own randomness. It runs the operator's commands, and tells the
judges what it may break and what was promised. It raises NotPossible if it does not fit.
"""

import importlib
import pkgutil

for module in pkgutil.iter_modules(__path__, f"{__name__}."):
    importlib.import_module(module.name)
