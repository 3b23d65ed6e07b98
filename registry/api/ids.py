"""The ids of new rows."""

import uuid

from .http.handling import Call


def generate_id(call: Call) -> str:
    return str(uuid.UUID(bytes=call.parts.entropy(16), version=4))
