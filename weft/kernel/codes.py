"""The codes by which programs tell errors and states apart. Texts are for people, and may change. Sans-IO.

A code travels beside its text: in the headers of an HTTP error, in gRPC's trailing metadata, in a field of a
check or of a sidecar's `/ready`, and in the journal after a process's last line. A released code keeps its
spelling and its meaning.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import Any, NamedTuple

HEADER = "X-Weft-Code"
FACTS_HEADER = "X-Weft-Facts"
METADATA_KEY = "weft-code"


class Code(StrEnum):
    """A machine-readable error or state. A comment after a member names its keys in `Coded.facts`."""

    OTHER = "other"

    # Errors of the HTTP API. registry/api/openapi/common.yaml describes them for users.
    ACL_DISABLED = "acl_disabled"
    CHANGED = "changed"
    CUT_OFF = "cut_off"
    DISK_FULL = "disk_full"
    INVALID_PEER_NAME = "invalid_peer_name"
    NEEDS_OVERRIDE = "needs_override"  # option, problem
    NO_LEADER = "no_leader"
    NOT_ACCEPTED = "not_accepted"  # accept, and mostly problem
    NOT_FOUND = "not_found"
    NOT_SAVED = "not_saved"
    PERMISSION_DENIED = "permission_denied"  # name
    RESTORE_REFUSED = "restore_refused"
    TOKEN_REVOKED = "token_revoked"
    TOKEN_UNKNOWN = "token_unknown"  # peer, if that cluster issued the token
    UNKNOWN_ENDPOINT = "unknown_endpoint"
    UNKNOWN_KIND = "unknown_kind"

    # Outputs of checks, described there too.
    AGENT_AWAY = "agent_away"
    DRAINING = "draining"  # requests, begun, connections
    EXPOSED = "exposed"  # addresses
    TTL_EXPIRED = "ttl_expired"

    # Why a sidecar is not ready.
    APP_FROZEN = "app_frozen"
    CERTIFICATE_EXPIRED = "certificate_expired"

    # Why a server refuses a sidecar.
    CREDENTIAL_SUSPENDED = "credential_suspended"

    # Why a process has exited.
    FILE_EXPOSED = "file_exposed"  # path
    INVALID_FLAG = "invalid_flag"
    JOIN_TOKEN_NEEDED = "join_token_needed"
    MEMBERSHIP_DAMAGED = "membership_damaged"
    OUTSIDE_CLUSTER = "outside_cluster"  # the server's data belongs to no running cluster
    PORT_TAKEN = "port_taken"  # port
    RESTORED_BESIDE_CLUSTER = "restored_beside_cluster"
    SERVER_TOKEN_NEEDED = "server_token_needed"
    UNKNOWN_SETTING = "unknown_setting"  # path, key, closest
    WRONG_NODE_NAME = "wrong_node_name"


class Coded(NamedTuple):
    """A code with its `facts`: the names and numbers in the message that a program needs, as JSON values."""

    code: Code
    facts: Mapping[str, Any] = MappingProxyType({})

    def headers(self) -> dict[str, str]:
        facts = {FACTS_HEADER: json.dumps(dict(self.facts))} if self.facts else {}
        return {HEADER: self.code.value, **facts}


UNCODED = Coded(Code.OTHER)


def parse(code: object, facts: object = None) -> Coded:
    """Builds a `Coded` from the error code and JSON details sent by another process; OTHER if unknown."""
    try:
        return Coded(Code(str(code)), facts if isinstance(facts, dict) else {})
    except ValueError:
        return UNCODED


def from_headers(headers: Mapping[str, str]) -> Coded:
    """Returns the code in the headers of an HTTP response; OTHER if it has none."""
    if HEADER not in headers:
        return UNCODED
    try:
        return parse(headers[HEADER], json.loads(headers.get(FACTS_HEADER, "{}")))
    except ValueError, RecursionError:
        return parse(headers[HEADER])
