"""Collects the declarations of `tables/` and `cross_table/`, in file name order."""

from importlib import import_module
from operator import attrgetter
from pkgutil import iter_modules
from typing import Any

from . import cross_table, tables
from .command import Handler, Validator
from .draft import Draft, Relations, Trigger
from .state import State
from .table import Expiry, Single, Table, Watch

_MODULES = [
    import_module(f"{package.__name__}.{name}")
    for package in (tables, cross_table)
    for name in sorted(module.name for module in iter_modules(package.__path__))
]


def _find_declarations[T](kind: type[T]) -> list[T]:
    """Returns all module-level objects of this type. An object that several files import appears once."""
    declarations = (
        value for module in _MODULES for value in vars(module).values() if isinstance(value, kind)
    )
    return list(dict.fromkeys(declarations))


TABLES: list[Table[Any] | Single[Any]] = [*_find_declarations(Table), *_find_declarations(Single)]
TABLES.sort(key=attrgetter("place"))
HANDLERS = _find_declarations(Handler)
VALIDATORS = _find_declarations(Validator)
EXPIRIES = _find_declarations(Expiry)
TRIGGERS = _find_declarations(Trigger)
WATCHES = _find_declarations(Watch)
_RELATIONS = Relations(TRIGGERS, WATCHES)


def new_draft(state: State, index: int, now_ms: int) -> Draft:
    return Draft(_RELATIONS, state, index, now_ms)
