"""Plans a folder, at the registry or without one, and names the file and line of each finding."""

import gzip
import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import orjson

from weft.answers import Json
from weft.answers.config import Applied, Finding, Plan, PlanError, RuleCalls
from weft.api_client.client import ApiClient, ApiError
from weft.formats.hcl_lines import find_line
from weft.kernel.codes import Code
from weft.kernel.errors import UsageError
from weft.kernel.escape import printable
from weft.protocol.changes import PROBLEMS_MAX

from ..client.writes import write
from ..views.changes import format_entry_count, format_finding
from ..views.output import say, show_json
from ..views.progress import working
from .files import EntryFile, read_folder

PACKED_BYTES_MAX = 512 * 1024  # the API's limit for a body


class InvalidFolder(UsageError):
    """Expected. A folder of config entries is invalid. `errors` lists why, with files and lines."""

    def __init__(self, path: Path, errors: Sequence[Finding | PlanError]) -> None:
        super().__init__(f"{path} is invalid, and nothing was written")
        self.errors = errors


class Folder:
    """A folder of config entry files, which can be checked offline, or planned and applied at a registry.

    If the entries are invalid, it prints each error in the format `form` and raises InvalidFolder. Only
    `plan` leaves JSON output to its caller, which may join the results of several clusters.

    A folder with an entry in YAML is not read whole. It prunes nothing, and is invalid if `strict`.
    """

    def __init__(self, path: Path, form: str, owner: str, prune: bool, strict: bool) -> None:
        if prune and not owner:
            raise UsageError("--prune needs --owner, because it removes only that owner's entries")
        self._path = path
        self._form = form
        with working(f"Reading {path}"):
            self.files, errors, unread = read_folder(path)
        self._options = {"Owner": owner, "Prune": prune and not unread}
        if strict:
            errors += (f"{file}: --strict refuses to skip it; convert it or move it away" for file in unread)
        if errors:
            self._raise_invalid([{"Text": error} for error in errors])
        if prune and unread:
            say(f"warning: --prune deletes nothing, because {unread[0]} was not read", err=True)
        if not self.files:
            say(f"warning: {path} has no .hcl or .json file", err=True)

    def plan(self, api: ApiClient, since: int | None = None) -> Plan:
        with working(f"Planning {format_entry_count(len(self.files))}"):
            plan: Plan = self._send(partial(api.call, "POST", "/v1/mesh/plan"), {"Since": since})
        if not plan["Errors"]:
            plan["Warnings"] += cluster_name_warnings(api, self.files)
        return self._add_locations(plan, prints_json=False)

    @working("Validating the entries")
    def check(self) -> Plan:
        from registry.changes.offline import validate_offline

        return self._add_locations(validate_offline([file.body for file in self.files]))

    def apply(self, api: ApiClient, options: Json, note: str) -> Applied:
        send = partial(write, api, "PUT", "/v1/mesh/apply", is_quiet=True)
        done: Applied = self._send(send, options, note)["Result"]
        return done

    def _send(self, send: Callable[..., Any], options: Json, note: str = "") -> Any:
        entries = b",".join(file.body for file in self.files)
        body = gzip.compress(b'{"Entries":[%s],%s' % (entries, orjson.dumps(self._options | options)[1:]), 6)
        if len(body) > PACKED_BYTES_MAX:
            raise UsageError(f"{self._path} is over {PACKED_BYTES_MAX:,} bytes when compressed; split it")
        query = {"unmatched": ""} | ({"note": note} if note else {})
        try:
            return send(query, raw=body)
        except ApiError as refusal:
            others = (file.path for file in self.files if file.key[1] == refusal.coded.facts.get("name"))
            if refusal.has_code(Code.PERMISSION_DENIED) and (path := next(others, None)):
                raise ApiError(403, f"{refusal.text}; keep only your own entries, and see {path}") from None
            raise

    def _add_locations(self, plan: Plan, *, prints_json: bool = True) -> Plan:
        if errors := plan["Errors"]:
            for error in errors:
                _locate(error, None if error["Entry"] is None else self.files[error["Entry"]])
            self._raise_invalid(errors, prints_json=prints_json)
        by_key: dict[object, EntryFile] = {file.key: file for file in self.files}
        rows: list[Finding | RuleCalls] = [*plan["Warnings"], *plan.get("Matches", ())]
        for row in rows:
            _locate(row, by_key.get((row.get("Kind"), row.get("Name"))))
        return plan

    def _raise_invalid(self, errors: Sequence[Finding | PlanError], *, prints_json: bool = True) -> NoReturn:
        if self._form != "json":
            say(*map(format_finding, errors[:PROBLEMS_MAX]), err=True)
        elif prints_json:
            show_json({"Errors": errors})
        raise InvalidFolder(self._path, errors)


def _locate(row: Finding | PlanError | RuleCalls, file: EntryFile | None) -> None:
    if file:
        row["File"] = printable(str(file.path))
        row["Line"] = find_line(file.text, row["Field"])


def cluster_name_warnings(api: ApiClient, files: Sequence[EntryFile]) -> list[Finding]:
    """Warns if a folder names its cluster as a peer, by a name that the servers do not take for their own.

    The servers turn `Peer = "west"` into a local reference only if their datacenter is west.
    """
    names_cluster = re.compile(rf'("peer":"|@){re.escape(api.cluster)}"'.encode(), re.IGNORECASE)
    if not api.cluster or not any(names_cluster.search(file.body) for file in files):
        return []
    datacenter = api.get("/v1/catalog/datacenters")[0].lower()
    if api.cluster.lower() == datacenter:
        return []
    text = f"the peer {api.cluster} is not this cluster, whose datacenter is {datacenter}"
    return [{"Text": f"{text}; name local services without a peer"}]
