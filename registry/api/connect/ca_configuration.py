"""`/v1/connect/ca/configuration`: the CA's settings. Weft adds `PUT ...?rotate`, which requests a new root.

A Consul setting that this CA does not support is never ignored: the error names the setting.
"""

import re
from typing import Annotated

from ca.authority import LEAF_TTL_MIN, root_name
from ca.rotation import FALL_BACK, Phase, due_ms
from weft.answers import Duration
from weft.answers import operator as answers
from weft.answers.marks import Default, ReadBy, Reading
from weft.answers.operator import CA_KEY_BITS, CA_KEY_TYPE, CA_PROVIDER
from weft.formats.reader import seconds
from weft.kernel.durations import InvalidDuration, format_duration, parse_duration_s
from weft.kernel.timestamps import rfc3339, rfc3339_ms
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...catalog.state import State
from ...catalog.tables.authority import (
    AUTHORITY,
    Authority,
    CaSettings,
    configure_ca,
    peers_blocking_rotation,
    read_authority,
    rotation_state,
    validate_ca_settings,
)
from ...errors import Conflict
from ...replica.attempts import rely_on
from .. import impact
from ..http import parameters
from ..http.cas import CAS, require_index
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import CONFLICT, WARNS
from ..http.permission import (
    OPERATOR_READ,
    OPERATOR_WRITE,
)
from ..http.query import Query
from ..http.respond import Reply

_UNSUPPORTED = {
    "PrivateKey": "a custom key is not supported: the CA generates and encrypts its own",
    "RootCert": "a custom root is not supported: the CA generates its own; see `weft ca csr`",
    "IntermediateCertTTL": "the CA signs with its root and has no intermediate",
    "CSRMaxConcurrent": "the CA signs one request at a time; use CSRMaxPerSecond",
}

ROUTES = Routes("operator")
_ROTATE = parameters.boolean("rotate", "Also begin a rotation to a new root.")
_DURATION = parameters.Parameter("duration", "The new `LeafCertTTL`.", Duration, Query.text)
_Warnings = Annotated[list[str], "The warnings that the update would have."]
_OMITTED = -1


def _read_csr_rate(value: object, path: str) -> int:
    """Accepts 50.0 too, because Go clients send floats."""
    if isinstance(value, bool) or not isinstance(value, int | float) or value != int(value) or value < 0:
        raise BadRequest(f"{path}: must be a whole number, 0 for no limit")
    return int(value)


@Reading(refuses={name: f"{why}; omit it" for name, why in _UNSUPPORTED.items()})
class CaSettingsBody(answers.CaSettings):
    CSRMaxPerSecond: Annotated[answers.CsrRate, ReadBy(_read_csr_rate), Default(_OMITTED)]


class CaConfigurationBody(answers.CaConfiguration):
    Config: CaSettingsBody


INLINE = (CaSettingsBody,)


@ROUTES.add("GET /v1/connect/ca/configuration", OPERATOR_READ, answers.CaConfiguration)
def get_config(reading: ReadRequest) -> ReadResult:
    """Read the CA's settings."""
    read = read_authority(reading.state)
    view = _render_config(reading.state, read.rows)
    if peers := peers_blocking_rotation(reading.state):
        view["State"]["WaitsForPeersUntil"] = rfc3339_ms(due_ms(rotation_state(reading.state)) // 1000 * 1000)
        if reading.caller.may.allows("peering", "", Access.READ):
            view["State"]["PeersWithoutNewRoot"] = ", ".join(peers)
    return read_result(read, view)


def _render_config(state: State, row: Authority) -> answers.CaConfiguration:
    settings = row.settings
    return {
        "Provider": CA_PROVIDER,
        "Config": {
            "LeafCertTTL": _short_duration(settings.leaf_ttl_ms),
            "RootCertTTL": _short_duration(settings.root_ttl_ms),
            "CSRMaxPerSecond": settings.csr_per_s_max,
            "PrivateKeyType": CA_KEY_TYPE,
            "PrivateKeyBits": CA_KEY_BITS,
        },
        "State": _rotation_status(row) | _external_status(state, row),
        "ForceWithoutCrossSigning": False,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def _rotation_status(row: Authority) -> dict[str, str]:
    """Returns the progress of the root rotation. Clients cannot write it."""
    state = {"Rotation": row.phase.name.lower()}
    if row.phase is Phase.SWITCHED:
        state["OldRootRetiresAt"] = rfc3339(row.retire_at_ms // 1000)
    return state


def _external_status(state: State, row: Authority) -> dict[str, str]:
    """Returns the status fields for the chain from an external CA, and for a pending signing request."""
    status = {}
    position = rotation_state(state)
    if row.chain_ends_ms:
        status["ExternalChain"] = "active" if position.has_external_chain else "lapsed"
        status["ExternalChainEndsAt"] = rfc3339(row.chain_ends_ms // 1000)
    if position.has_external_chain:
        status["SelfSignedFallbackAt"] = rfc3339(FALL_BACK.due_ms(position) // 1000)
    if row.pending_key and state.cluster:
        subject = root_name(state.cluster.trust_domain, bytes.fromhex(row.pending_key.key_id))
        status["PendingRequest"] = subject.rfc4514_string()
    return status


@ROUTES.add("PUT /v1/connect/ca/configuration", OPERATOR_WRITE, None, CAS, _ROTATE, WARNS, CONFLICT)
async def update_config(call: Call, body: CaConfigurationBody) -> Reply:
    """Update the CA's settings.

    An omitted field keeps its value.
    """
    state = call.parts.log.view()
    settings = to_settings(body, state)
    rely_on(AUTHORITY)  # which has given the omitted settings
    expected = CAS.of(call.query) or 0
    if expected:
        require_index(call, "CA's configuration", read_authority(state).rows.indexes.modify)
    rotate = _ROTATE.of(call.query)
    if rotate and rotation_state(state).has_external_chain:
        raise Conflict(
            "a rotation would drop the CA's external chain; renew it with `weft ca csr` and "
            "`weft ca install-chain`, or drop it with `weft ca rotate --self-signed`"
        )
    validate_ca_settings(settings)  # their impact has no meaning out of range
    impact.check_ca_settings(state, settings, call.parts.writer.now_ms())
    texts = list(impact.of_ca_settings(state, settings))
    await call.parts.writer.propose(
        lambda stamp: configure_ca(stamp, settings, rotate=rotate, expected_index=expected)
    )
    return Reply(headers=warning_header(texts))


def to_settings(body: CaConfigurationBody, state: State) -> CaSettings:
    row = read_authority(state).rows
    config = body["Config"]
    if (provider := body["Provider"]) != CA_PROVIDER:
        raise BadRequest(f'Provider {provider[:40]!r} is not supported: use "{CA_PROVIDER}", the built-in CA')
    if body["State"] and body["State"] != _rotation_status(row) | _external_status(state, row):
        raise BadRequest("Provider State is read-only: omit it, or send it back unchanged")
    if body["ForceWithoutCrossSigning"]:
        raise BadRequest("ForceWithoutCrossSigning: this CA always cross-signs its next root; omit it")
    if (config["PrivateKeyType"], config["PrivateKeyBits"]) != (CA_KEY_TYPE, CA_KEY_BITS):
        raise BadRequest(f'Config.PrivateKeyType: this CA\'s keys are "{CA_KEY_TYPE}" of {CA_KEY_BITS} bits')
    now = row.settings
    rate = config["CSRMaxPerSecond"]
    return CaSettings(
        leaf_ttl_ms=round(seconds(config["LeafCertTTL"], now.leaf_ttl_ms / 1000) * 1000),
        root_ttl_ms=round(seconds(config["RootCertTTL"], now.root_ttl_ms / 1000) * 1000),
        csr_per_s_max=now.csr_per_s_max if rate == _OMITTED else rate,
    )


@ROUTES.add("GET /v1/impact/leaf-ttl/{duration}", OPERATOR_READ, _Warnings, _DURATION)
async def preview_leaf_ttl(call: Call) -> Reply:
    """Say what a leaf lifetime would put at risk."""
    state = call.parts.log.view()
    try:
        ttl_ms = round(parse_duration_s(call.name) * 1000)
    except InvalidDuration as error:
        raise BadRequest(f"LeafCertTTL: {error}") from None
    if ttl_ms < LEAF_TTL_MIN.total_seconds() * 1000:
        return call.json([])  # the write is refused
    settings = read_authority(state).rows.settings.with_leaf_ttl(ttl_ms)
    return call.json(list(impact.of_ca_settings(state, settings)))


def _short_duration(ms: int) -> str:
    """Formats `72h` rather than `72h0m0s`, because Consul returns the text that the user wrote."""
    return re.sub(r"(?<=h)0m0s$|(?<=m)0s$", "", format_duration(ms / 1000))
