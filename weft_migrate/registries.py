"""Reads and writes the two registries of a migration. Both serve Consul's HTTP API."""

import base64
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any

import orjson

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.kernel.errors import Unavailable, UsageError
from weft_cli.client import kv_import

if TYPE_CHECKING:
    from weft.answers import Json

    from .translators.consul.rows import Request
    from .translators.plan import Key, Target

RESPONSE_BYTES_MAX = 512 * 1024 * 1024  # large: the whole KV store is read in one response, for consistency
_CONSULS_UNKNOWN_KIND = re.compile("invalid config entry kind")  # Consul sends no codes


class Registry:
    """A client of Consul or of Weft. Each method may raise ApiError, UsageError or Unavailable."""

    def __init__(self, api: ApiClient, name: str) -> None:
        self.api = api
        self.name = name  # Consul or Weft
        self.has_legacy_intentions = False

    @cached_property
    def agent(self) -> Json:
        response = self.get("/v1/agent/self")
        if not isinstance(response, dict) or "Config" not in response:
            raise UsageError(f"the server at {self.api.registry} is not {self.name}")
        if self.name == "Weft" and "WeftVersion" not in response["Config"]:
            raise UsageError(
                f"{self.api.registry} is Consul; set Weft's address with --http-addr or WEFT_HTTP_ADDR"
            )
        return response

    @cached_property
    def token(self) -> Json | None:
        """The caller's own ACL token, or None if the registry has ACLs turned off."""
        response: Json | None = self.get_or_none("/v1/acl/token/self", 401)
        return response

    @cached_property
    def settings(self) -> Target:
        from .translators.plan import Target

        debug = self.agent.get("DebugConfig", {})
        has_acls = self.token is not None
        policy = debug.get("ACLResolverSettings", debug).get("ACLDefaultPolicy")
        denies = has_acls and (policy == "deny" or self.api.is_default_deny)
        intention = debug.get("DefaultIntentionPolicy") or ("deny" if denies else "allow")
        # The bridge's token may get 403.
        if self.name == "Weft" and (entry := self.get_or_none("/v1/config/default-intention/*", 403, 404)):
            intention = entry["Action"]
        return Target(self.agent["Config"]["Datacenter"], intention != "deny", has_acls, not denies)

    def get(self, path: str, **query: str) -> Any:
        from .translators.budget import DEPTH_MAX
        from .translators.documents import is_too_deep

        body = bytearray()
        with self._label_errors():
            for block in self.api.download(path, query):
                body += block
                if len(body) > RESPONSE_BYTES_MAX:
                    raise UsageError(f"{self.name} has over {RESPONSE_BYTES_MAX} bytes at {path}; see --only")
        self._require_unfiltered()
        try:
            response = orjson.loads(body)
        except orjson.JSONDecodeError:
            raise Unavailable(
                f"{self.api.registry}{path} is not JSON; is {self.name} at that address?"
            ) from None
        if is_too_deep([response]):
            raise UsageError(
                f"{self.name}'s {path} nests more than {DEPTH_MAX} levels deep; flatten that entry"
            )
        return response

    def get_or_none(self, path: str, *absent: int, **query: str) -> Any:
        try:
            return self.get(path, **query)
        except ApiError as refusal:
            if refusal.status not in absent:
                raise
        self._require_unfiltered()
        return None

    def send(self, request: Request) -> Any:
        with self._label_errors():
            answer = self.api.call(*request)
            if answer is False:
                raise ApiError(409, "the item was changed concurrently")
        return answer

    def read_rows(self, kinds: Iterable[str]) -> dict[Key, Json]:
        from .translators.consul.rows import TABLES, key_of

        listed = (
            (kind, self._read_table(kind) if kind in TABLES else self._read_entries(kind)) for kind in kinds
        )
        return {key_of(kind, row): row for kind, rows in listed for row in rows}

    def _read_table(self, kind: str) -> list[Json]:
        from .translators import external
        from .translators.consul.bridge import bridge_fingerprint
        from .translators.consul.rows import ACL_KINDS, TABLES

        table = TABLES[kind]
        if kind == external.KIND:
            own = (instance for instance in self.instances() if not bridge_fingerprint(instance["Service"]))
            return external.select_external(own)
        if kind == "key":
            return self.get_or_none(table.listing, 404, recurse="", consistent="") or []
        if kind in ACL_KINDS and not self.settings.has_acls:
            return []
        return [
            row | self.get(f"{table.path}/{row[table.id]}")
            if table.detail and table.detail not in row
            else row
            for row in self.get(table.listing) or ()
        ]

    def _read_entries(self, kind: str) -> list[Json]:
        from .translators.consul.translate import legacy_intentions

        try:
            return [{"Kind": kind} | entry for entry in self.get(f"/v1/config/{kind}") or ()]
        except ApiError as refusal:
            if not (refusal.has_code(Code.UNKNOWN_KIND) or _CONSULS_UNKNOWN_KIND.search(refusal.body)):
                raise
        if kind != "service-intentions":
            return []
        self.has_legacy_intentions = True
        return legacy_intentions(self.get("/v1/connect/intentions"))

    def instances(self) -> list[Json]:
        """Returns all instances in the form of `health/service`. This costs one request per node."""
        nodes = [self.get(f"/v1/catalog/node/{row['Node']}") for row in self.get("/v1/catalog/nodes")]
        checks = defaultdict(list)
        # Read the checks after the instances, so that a just-registered instance does not lack its checks.
        for check in self.get("/v1/health/state/any"):
            checks[check["Node"], check["ServiceID"]].append(check)
        entries = []
        for node_services in filter(None, nodes):
            node = node_services["Node"]
            for name, service in sorted((node_services["Services"] or {}).items()):
                own = checks[node["Node"], ""] + checks[node["Node"], name]
                entries.append({"Node": node, "Service": service, "Checks": own})
        return entries

    def write(self, items: Mapping[Key, Json], stored: Mapping[Key, Json]) -> dict[Key, str]:
        """Writes the items in order, and returns the reason for each refused item. Retries refused items
        until no more succeed, because items of the same kind may depend on each other."""
        from .translators.consul.rows import write_request

        waiting = [key for key in items if key.kind != "key"]
        while True:
            refused = {}
            for key in waiting:
                try:
                    self.send(write_request(key, items[key], stored.get(key, {})))
                except ApiError as refusal:
                    if refusal.status in (403, 429) or key.kind in ("policy", "role", "service-intentions"):
                        # Stop here: without this item, later items could grant too much access.
                        raise ApiError(
                            refusal.status, f"{key}: {refusal.text}; fix it and run again"
                        ) from None
                    refused[key] = refusal.text
            if len(refused) in (0, len(waiting)):
                break
            waiting = list(refused)
        self._write_keys([body for key, body in items.items() if key.kind == "key"])
        return refused

    def _write_keys(self, rows: Sequence[Json]) -> None:
        pairs = (
            kv_import.Pair(row["Key"], row.get("Flags", 0), base64.b64decode(row.get("Value", "")))
            for row in rows
        )
        with self._label_errors():
            for batch in kv_import.split_batches(pairs):
                kv_import.write_batch(self.api, batch)

    def _require_unfiltered(self) -> None:
        if self.api.acl_filter_hint(is_empty=False):
            raise UsageError(f"{self.name} filters results by this token's ACLs; use a management token")

    @contextmanager
    def _label_errors(self) -> Iterator[None]:
        try:
            yield
        except ApiError as refusal:
            text = refusal.text
            if self.name == "Consul" and refusal.status == 403:
                text = f"{refusal.body}; give a management token with --consul-token-file"
            raise ApiError(refusal.status, f"{self.name}: {text}", refusal.coded) from None
        except Unavailable as error:
            if self.name == "Weft":
                raise
            reason = f"cannot read Consul at {self.api.registry} ({error.__cause__ or error})"
            raise Unavailable(f"{reason}; check --consul-addr and --consul-ca-file") from None
