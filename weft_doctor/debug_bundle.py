"""Collects the archive of `weft debug`. Files that cannot be fetched are skipped and listed in index.json."""

import io
import platform
import subprocess
import tarfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any
from urllib.parse import quote

import orjson

from weft import __version__
from weft.api_client.client import TIMEOUT_S, ApiClient, ApiError
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError

from .debug_redaction import Redactor

LINES_MAX = 10_000  # the most lines to keep from each log
SIDECARS_MAX = 100
SCRAPES_AT_ONCE = 25  # each sidecar that hangs takes a whole timeout
FAILURES_MAX = 3  # give up after this many failed requests in a row; each may take a whole timeout
_LOCAL = ("agent/self", "agent/version", "agent/host", "agent/services", "agent/checks")
_CLUSTER = (
    *("operator/raft/configuration", "catalog/nodes", "health/state/any", "connect/intentions"),
    *("connect/ca/roots", "peerings", "agent/members", "mesh/proxies"),
)
_LEADER = ("operator/autopilot/state", "mesh/graph", "mesh/canaries", "mesh/chaos/experiments")


class Bundle:
    """Writes redacted files to `archive`. `missing` maps each skipped file to the reason."""

    def __init__(self, api: ApiClient, archive: tarfile.TarFile) -> None:
        self._api = api
        self._archive = archive
        self._redactor = Redactor(api.token)
        self._failures = 0
        self.files: list[str] = []
        self.missing: dict[str, str] = {}

    def collect(self, seconds: float, services: tuple[str, ...], kinds: Iterable[str]) -> None:
        """Writes all parts of the archive, beginning with those that need no leader."""
        local = {path: self._add_response(path) for path in _LOCAL}
        self._add_metrics("metrics/before.txt", "/v1/agent/metrics", format="prometheus")
        with self._record_failure("logs/live.jsonl") as name:
            self._add_log(name, self._stream_log(seconds))
        self._add_metrics("metrics/after.txt", "/v1/agent/metrics", format="prometheus")
        self._add_sidecar_metrics(_local_proxies(local["agent/self"], local["agent/services"]), services)
        for path in (*_CLUSTER, *(f"config/{kind}" for kind in kinds)):
            self._add_response(path, stale="")
        for path in _LEADER:
            self._add_response(path)
        try:
            self._add_log("logs/journal.jsonl", _read_journal())
        except WeftError as error:
            self.missing["logs/journal.jsonl"] = str(error)
        index = {
            "Version": __version__,
            "Python": platform.python_version(),
            "Registry": self._api.registry,
            "Filtered": self._api.acl_filter_hint(is_empty=False),
            "Missing": self.missing,
        }
        self._add_file("index.json", orjson.dumps(index, option=orjson.OPT_INDENT_2))

    def _add_response(self, path: str, **query: str) -> Any:
        with self._record_failure(f"{path}.json") as name:
            response = self._client().get(f"/v1/{path}", **query)
            # Turn these two maps into lists, or the redactor would mistake their ids for field names.
            rows = list(response.values()) if path in ("agent/services", "agent/checks") else response
            self._add_file(name, orjson.dumps(self._redactor.redact_json(rows), option=orjson.OPT_INDENT_2))
            return rows
        return None

    def _add_metrics(self, name: str, path: str, **query: str) -> None:
        with self._record_failure(name):
            self._add_file(name, b"".join(self._client().stream_lines(path, query)))

    def _add_sidecar_metrics(self, proxies: Iterable[tuple[str, str]], services: tuple[str, ...]) -> None:
        keys = [key for service, key in proxies if service in services or not services]
        with ThreadPoolExecutor(SCRAPES_AT_ONCE) as pool:
            try:
                pages = {key: pool.submit(self._scrape, key) for key in keys[:SIDECARS_MAX]}
                for key, page in pages.items():
                    with self._record_failure(f"sidecars/{quote(key, safe='')}.txt") as name:
                        self._add_file(name, page.result())
            finally:
                pool.shutdown(cancel_futures=True)  # after Ctrl-C
        if keys[SIDECARS_MAX:]:
            self.missing["sidecars"] = (
                f"only {SIDECARS_MAX} of {len(keys)} are included; choose with --service"
            )

    def _scrape(self, key: str) -> bytes:
        api = self._client().fresh_copy(TIMEOUT_S)
        return b"".join(api.stream_lines("/v1/agent/metrics/sidecar", {"instance": key}))

    def _stream_log(self, seconds: float) -> Iterator[bytes]:
        query = {"seconds": seconds, "loglevel": "debug", "logjson": "true"}
        return self._client().fresh_copy(seconds + TIMEOUT_S).stream_lines("/v1/agent/monitor", query)

    def _add_log(self, name: str, lines: Iterable[bytes]) -> None:
        """Adds Weft's own JSON lines to the archive. If the log breaks off, adds the lines read so far."""
        redacted = []
        try:
            for line in islice(lines, LINES_MAX):
                with suppress(orjson.JSONDecodeError):
                    if isinstance(event := orjson.loads(line), dict) and {"event", "@message"} & event.keys():
                        redacted.append(orjson.dumps(self._redactor.redact_json(event)) + b"\n")
        finally:
            if redacted:
                self._add_file(name, b"".join(redacted))

    def _client(self) -> ApiClient:
        if self._failures >= FAILURES_MAX:
            raise Unavailable(f"request skipped after {FAILURES_MAX} consecutive failures")
        return self._api

    @contextmanager
    def _record_failure(self, name: str) -> Iterator[str]:
        try:
            yield name
            self._failures = 0
        except WeftError as error:
            self._failures += not isinstance(error, ApiError) or error.status == 500
            self.missing[name] = self._redactor.redact_text(str(error))

    def _add_file(self, name: str, content: bytes) -> None:
        entry = tarfile.TarInfo(f"weft-debug/{name}")
        entry.size = len(content)
        entry.mtime = int(time.time())
        entry.mode = 0o600
        self._archive.addfile(entry, io.BytesIO(content))
        self.files.append(name)


def _local_proxies(agent: Any, services: Any) -> Iterator[tuple[str, str]]:
    """The service and the instance key of each sidecar and gateway of this node."""
    if not agent or not services:
        return
    for row in services:
        if row.get("Kind"):
            service = (row.get("Proxy") or {}).get("DestinationServiceName") or row["Service"]
            yield service, f"{agent['Config']['Datacenter']}/{agent['Config']['NodeName']}/{row['ID']}"


def _read_journal() -> list[bytes]:
    """Returns the last journal lines of this machine's Weft units. Raises EnvironmentProblem."""
    command = ["journalctl", "--unit=weft*", f"--lines={LINES_MAX}", "--output=cat", "--no-pager", "--quiet"]
    try:
        return subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT_S).stdout.splitlines()
    except OSError, subprocess.SubprocessError:
        raise EnvironmentProblem("journalctl is missing or failed; it may need root") from None
