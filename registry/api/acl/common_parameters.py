"""The parameters that several kinds of ACL objects share."""

from ..http import parameters
from ..http.cas import CAS
from ..http.operation import CONFLICT, NOT_FOUND
from ..review import ACCEPT, SHOWN, reviewed

ID = parameters.text("id", "The object's `ID`.")
NAME = parameters.text("name", "The object's `Name`.")
ACCESSOR = parameters.text(
    "accessor", "The token's `AccessorID`. That of an imported token ends with `@PEER`."
)
AUTH_METHOD = parameters.text("authmethod", "Only those of this auth method.")
POLICY = parameters.text("policy", "Only those with the policy of this id.")
IMPORTED = parameters.boolean("imported", "Also list those that peers share with this cluster.")
CREDENTIALS = parameters.choice(
    "credentials",
    "What else is revoked, even if a token is gone already. `held`, the default: its certificates, and those "
    "of its instances that hold a credential. `revoke`: also its other instances. `keep`: nothing. "
    "With `effect`, the default is `revoke`, but needs `accept` if that revokes anything.",
    "held",
    "revoke",
    "keep",
)
EDITS = (CAS, NOT_FOUND, CONFLICT, ACCEPT, SHOWN, reviewed)
"""What each update and deletion takes and answers."""
