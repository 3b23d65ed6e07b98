"""Tells whether the access rules have changed between the check of a restore and its command."""

import hashlib
from typing import Any

from weft.kernel.steps import Steps

from .state import State
from .table import Table
from .tables.acl_auth_methods import AUTH_METHODS
from .tables.acl_binding_rules import BINDING_RULES
from .tables.acl_policies import POLICIES
from .tables.acl_roles import ROLES
from .tables.acl_tokens import ANONYMOUS_ACCESSOR, TOKENS
from .tables.config_entries import CONFIG_ENTRIES
from .tables.intentions import INTENTION_DEFAULTS, INTENTIONS

_RULES: tuple[Table[Any], ...] = (
    *(INTENTIONS, INTENTION_DEFAULTS, CONFIG_ENTRIES),
    *(POLICIES, ROLES, AUTH_METHODS, BINDING_RULES),
)


def digest_of_rules(state: State) -> Steps[bytes]:
    """Covers the config entries, the ACL rules, and the tokens that were edited. Logins go on during a
    restore, so a new token does not count."""
    digest = hashlib.sha256()
    for table in _RULES:
        for row in state[table].values():
            digest.update(f"{table.layout.table} {row.indexes.create} {row.indexes.modify}\n".encode())
            yield
    for token in state[TOKENS].values():
        if token.indexes.modify != token.indexes.create or token.accessor_id == ANONYMOUS_ACCESSOR:
            digest.update(f"{token.accessor_id} {token.indexes.modify}\n".encode())
        yield
    return digest.digest()
