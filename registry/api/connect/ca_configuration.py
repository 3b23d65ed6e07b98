"""`/v1/connect/ca/configuration`: the CA's settings. Weft adds `PUT ...?rotate`, which requests a new root.

A Consul setting that this CA does not support is never ignored: the error names the setting.
"""

import re

from ca.authority import root_name
from ca.rotation import FALL_BACK, Phase, due_ms
from weft.answers import operator as answers
from weft.kernel.durations import format_duration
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
)
from ...errors import Conflict
from ...local_services.fields import Fields
from ...replica.attempts import rely_on
from .. import impact
from ..http.cas import CAS, require_index
from ..http.errors import BadRequest
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.respond import Reply

PROVIDER = "consul"  # clients know the built-in CA by this name
KEY_TYPE = "ec"
KEY_BITS = 256
_UNSUPPORTED = {
    "PrivateKey": "a custom key is not supported: the CA generates and encrypts its own",
    "RootCert": "a custom root is not supported: the CA generates its own; see `weft ca csr`",
    "IntermediateCertTTL": "the CA signs with its root and has no intermediate",
    "CSRMaxConcurrent": "the CA signs one request at a time; use CSRMaxPerSecond",
}


def get_config(reading: ReadRequest) -> ReadResult:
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
        "Provider": PROVIDER,
        "Config": {
            "LeafCertTTL": _short_duration(settings.leaf_ttl_ms),
            "RootCertTTL": _short_duration(settings.root_ttl_ms),
            "CSRMaxPerSecond": settings.csr_per_s_max,
            "PrivateKeyType": KEY_TYPE,
            "PrivateKeyBits": KEY_BITS,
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


async def update_config(call: Call) -> Reply:
    """Updates the CA's settings. An omitted field keeps its value.

    `?cas=<ModifyIndex>` makes the write conditional. The response is 200 with an empty body.
    """
    state = call.parts.log.view()
    settings = call.parse_body(lambda fields: _parse_request(fields, state))
    rely_on(AUTHORITY)  # which has given the omitted settings
    expected = CAS.of(call.query) or 0
    if expected:
        require_index(call, "CA's configuration", read_authority(state).rows.indexes.modify)
    rotate = call.query.boolean("rotate")
    if rotate and rotation_state(state).has_external_chain:
        raise Conflict(
            "a rotation would drop the CA's external chain; renew it with `weft ca csr` and "
            "`weft ca install-chain`, or drop it with `weft ca rotate --self-signed`"
        )
    impact.check_ca_settings(state, settings, call.parts.writer.now_ms())
    texts = list(impact.of_ca_settings(state, settings))
    await call.parts.writer.propose(
        lambda stamp: configure_ca(stamp, settings, rotate=rotate, expected_index=expected)
    )
    return Reply(headers=warning_header(texts))


def _parse_request(fields: Fields, state: State) -> CaSettings:
    row = read_authority(state).rows
    provider = fields.text("Provider", PROVIDER)
    if provider != PROVIDER:
        raise BadRequest(f'Provider {provider[:40]!r} is not supported: use "{PROVIDER}", the built-in CA')
    status = fields.text_mapping("State")
    if status and status != _rotation_status(row) | _external_status(state, row):
        raise BadRequest("Provider State is read-only: omit it, or send it back unchanged")
    if fields.boolean("ForceWithoutCrossSigning"):
        raise BadRequest("ForceWithoutCrossSigning: this CA always cross-signs its next root; omit it")
    for name in ("CreateIndex", "ModifyIndex"):  # clients send these back from a read
        fields.integer(name)
    return fields.child("Config", lambda config: _parse_settings(config, row.settings)) or row.settings


def _parse_settings(config: Fields, now: CaSettings) -> CaSettings:
    for name, why in _UNSUPPORTED.items():
        if config.raw(name) not in (None, "", 0):
            raise BadRequest(f"Config.{name}: {why}; omit it")
    _check_key(config)
    return CaSettings(
        leaf_ttl_ms=round(config.duration_s("LeafCertTTL", now.leaf_ttl_ms / 1000) * 1000),
        root_ttl_ms=round(config.duration_s("RootCertTTL", now.root_ttl_ms / 1000) * 1000),
        csr_per_s_max=_parse_csr_rate(config, now.csr_per_s_max),
    )


def _check_key(config: Fields) -> None:
    kind = config.text("PrivateKeyType", KEY_TYPE)
    bits = config.integer("PrivateKeyBits", KEY_BITS)
    if (kind, bits) != (KEY_TYPE, KEY_BITS):
        raise BadRequest(f'Config.PrivateKeyType: this CA\'s keys are "{KEY_TYPE}" of {KEY_BITS} bits')


def _parse_csr_rate(config: Fields, now: int) -> int:
    """Parses `CSRMaxPerSecond`, which defaults to `now`. Accepts 50.0 too, because Go clients send floats."""
    value = config.raw("CSRMaxPerSecond")
    if value is None:
        return now
    if isinstance(value, bool) or not isinstance(value, int | float) or value != int(value) or value < 0:
        raise BadRequest("Config.CSRMaxPerSecond: must be a whole number, 0 for no limit")
    return int(value)


def _short_duration(ms: int) -> str:
    """Formats `72h` rather than `72h0m0s`, because Consul returns the text that the user wrote."""
    return re.sub(r"(?<=h)0m0s$|(?<=m)0s$", "", format_duration(ms / 1000))
