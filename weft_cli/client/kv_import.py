"""Imports a key/value export: validates all of it first, then writes it in transactions."""

import base64
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from weft.api_client.client import ApiClient
from weft.kernel.errors import UsageError, WeftError
from weft.kernel.text import decode_base64, parse_json

OPERATIONS_MAX = 64  # per transaction; servers of every version accept this many
BATCH_BYTES_MAX = 256 * 1024  # a batch must still fit a request body after base64


class Pair(NamedTuple):
    key: str
    flags: int
    value: bytes


def read_export(text: str, label: str, prefix: str) -> list[Pair]:
    """Parses a key export of Weft or Consul, or a response of `/v1/kv?recurse`. Raises UsageError."""
    rows = parse_json(text, label)
    if not isinstance(rows, list):
        raise UsageError(f"{label}: is not an export of keys, which is a JSON list; see: weft kv export")
    pairs = []
    for number, row in enumerate(rows, 1):
        try:
            pairs.append(_parse_pair(row, prefix))
        except WeftError as error:
            raise UsageError(f"{label}: item {number}: {error}; nothing was imported") from None
    return pairs


def _parse_pair(row: Any, prefix: str) -> Pair:
    from registry.catalog.tables.kv import KV_VALUE_BYTES_MAX, validate_key

    fields = {name.lower(): member for name, member in row.items()} if isinstance(row, dict) else {}
    if not isinstance(fields.get("key"), str) or "value" not in fields:
        raise UsageError('is not an exported key; expected {"key": "a/b", "value": "<base64>"}')
    key = prefix + fields["key"]
    flags = fields.get("flags") or 0
    text = fields["value"]
    validate_key(key)
    if key.startswith("/"):
        raise UsageError(f"key {key}: must not begin with a slash")
    digits = str(flags).strip().removesuffix(".0")  # scripts write 7, 7.0 and "7"
    if not (digits.isdecimal() and len(digits) <= 20 and int(digits) < 2**64):
        raise UsageError(f"flags of key {key} must be an unsigned 64-bit integer, not {digits[:40]}")
    if not isinstance(text, str | None):
        raise UsageError(f"value of key {key} must be base64")
    value = decode_base64(text or "", f"value of key {key}")
    if len(value) > KV_VALUE_BYTES_MAX:
        raise UsageError(f"value of key {key}: must be at most {KV_VALUE_BYTES_MAX} bytes")
    return Pair(key, int(digits), value)


def split_batches(pairs: Iterable[Pair]) -> Iterator[list[Pair]]:
    batch: list[Pair] = []
    size = 0
    for pair in pairs:
        weight = len(pair.value) + len(ascii(pair.key))
        if batch and (len(batch) == OPERATIONS_MAX or size + weight > BATCH_BYTES_MAX):
            yield batch
            batch = []
            size = 0
        batch.append(pair)
        size += weight
    if batch:
        yield batch


def write_batch(api: ApiClient, batch: list[Pair]) -> None:
    """Writes the batch atomically. Raises ApiError, Unavailable."""
    if len(batch) == 1 and len(batch[0].value) > BATCH_BYTES_MAX:
        key, flags, value = batch[0]
        api.call("PUT", f"/v1/kv/{key}", {"flags": flags}, raw=value)
        return
    operations = [
        {"KV": {"Verb": "set", "Key": key, "Flags": flags, "Value": base64.b64encode(value).decode()}}
        for key, flags, value in batch
    ]
    api.call("PUT", "/v1/txn", None, operations)
