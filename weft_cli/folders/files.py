"""Reads and writes a folder of config entries. Each `.hcl` or `.json` file holds one entry."""

import json
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import orjson

from weft.formats import hcl, hcl_writer
from weft.formats.hcl_lines import find_duplicate_line, find_line
from weft.formats.json_fields import canonical_key
from weft.kernel.errors import ConfigError, EnvironmentProblem, UsageError
from weft.kernel.files import read_text
from weft.kernel.text import YAML_ADVICE, YAML_SUFFIXES, decode
from weft.protocol.changes import BYTES_MAX, ENTRIES_MAX

from ..views.output import say

FILE_BYTES_MAX = 1024 * 1024  # an entry of 256 KiB, indented or in UTF-16
_SUFFIXES = (".hcl", ".json")
_ALMOST = re.compile(r"[^.].*\.(ya?ml|hcl\.txt|json\.txt)", re.IGNORECASE)
# Both match only at the top level, so that an entry inside a compose file or a CI script does not count.
_YAML_KIND = re.compile(r"""^(?:- +|\{\s*)?"?[Kk]ind"?: +["']?([\w-]+)""", re.MULTILINE)
_MESH_RESOURCE = re.compile(
    r"""^(- +)?apiVersion: +["']?(\w+\.istio\.io|consul\.hashicorp\.com)/""", re.MULTILINE
)


class EntryFile(NamedTuple):
    path: Path
    text: str
    body: bytes  # JSON
    key: tuple[str, str]

    def locate(self, field: str) -> str:
        return f"{self.path}:{find_line(self.text, field)}"


class FolderContents(NamedTuple):
    files: list[EntryFile]
    errors: list[str]  # a line for each bad or duplicate file
    unread: list[Path]  # the skipped files that hold a mesh's configuration in YAML


class _MigrationReport(UsageError):
    """Expected. A file is the report of `weft migrate --out`, and no config entry."""


def read_folder(folder: Path) -> FolderContents:
    """Reads a folder's config entries, and warns of each skipped file that may be meant as one.

    Raises UsageError if the folder has too many entries or too many bytes.
    """
    unread = []

    def skip(path: Path) -> None:
        reason = "ends in neither .hcl nor .json"
        if _is_yaml_entry(path):
            unread.append(path)
            reason = YAML_ADVICE
        say(f"warning: {path} is skipped, because it {reason}", err=True)

    paths = list(islice(_entry_paths(folder, skip), ENTRIES_MAX + 1))
    if len(paths) > ENTRIES_MAX:
        raise UsageError(
            f"{folder} has more than {ENTRIES_MAX:,} entries; split it, with one owner for each part"
        )
    files = dict[tuple[str, str], EntryFile]()
    errors, reports = [], []
    size = 0
    for path in paths:
        try:
            file = _read_entry_file(path)
        except _MigrationReport as error:
            reports.append(str(error))
            continue
        except UsageError as error:
            errors.append(str(error))
            continue
        if (first := files.setdefault(file.key, file)) is not file:
            errors.append(f"{file.locate('Name')}: Name: {first.path} has the same entry; keep one")
        if (size := size + len(file.body)) > BYTES_MAX:
            raise UsageError(f"{folder} has more than {BYTES_MAX:,} bytes of entries; split it")
    # A migration also writes definitions of services, whose errors would bury the advice.
    return FolderContents(list(files.values()), reports or errors, unread)


def _is_yaml_entry(path: Path) -> bool:
    """Whether a file may hold a config entry or an Istio resource in YAML, unlike a compose file."""
    from registry.config_entries.kinds import KINDS

    try:
        if path.suffix.lower() not in YAML_SUFFIXES or not stat.S_ISREG(path.stat().st_mode):
            return False
        with path.open("rb") as file:
            text = decode(file.read(FILE_BYTES_MAX), str(path), errors="replace")
    except FileNotFoundError:  # a dangling link
        return False
    except OSError, ConfigError:
        return True  # --prune must not delete an entry that it cannot see
    return bool(_MESH_RESOURCE.search(text) or KINDS.keys() & _YAML_KIND.findall(text))


def _entry_paths(folder: Path, skip: Callable[[Path], None]) -> Iterator[Path]:
    """Yields the .hcl and .json files below `folder`, except hidden ones, or `folder` if it is a file.

    Skips hidden folders too. Calls `skip` with each file whose name is almost that of an entry.
    Raises ConfigError for an unreadable folder, whose entries --prune would delete.
    """

    def refuse(error: OSError) -> NoReturn:
        raise ConfigError(f"failed to read {error.filename} ({error.strerror})")

    if folder.is_file():
        yield folder
        return
    visited = set()
    for parent, folders, names in os.walk(folder, onerror=refuse, followlinks=True):
        if (real := os.path.realpath(parent)) in visited:
            folders.clear()
            continue
        visited.add(real)
        for name in sorted(filter(_ALMOST.fullmatch, names)):
            skip(Path(parent, name))
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        yield from (
            Path(parent, name)
            for name in sorted(names)
            if name.lower().endswith(_SUFFIXES) and name[0] != "."
        )


def _read_entry_file(path: Path) -> EntryFile:
    def reject_duplicate(key: str, values: Sequence[hcl.Value]) -> hcl.Value:
        if not all(isinstance(value, dict | list) for value in values):
            raise UsageError(
                f"{path}:{find_duplicate_line(text, key)}: {key[:40]}: is given twice; use one file per entry"
            )
        return hcl.merge_repeated(key, values)

    if path.exists() and not path.is_file():
        raise ConfigError(f"{path} is not a regular file; remove it")
    text = read_text(path, str(path), FILE_BYTES_MAX)
    entry = hcl.loads(text, str(path), bytes_max=FILE_BYTES_MAX, repeated=reject_duplicate)
    if path.name == "report.json" and entry.keys() == {"Read", "Notes"}:
        raise _MigrationReport(
            f"{path} is the report of `weft migrate`; pass {path.with_name('config')}, which has the entries"
        )
    if not (key := entry_key(entry))[0]:
        raise UsageError(
            f'{path}:1: Kind: is missing; add one, such as Kind = "service-defaults", or remove the file'
        )
    return EntryFile(path, text, json.dumps(entry, separators=(",", ":")).encode(), key)


def entry_key(entry: Mapping[str, Any]) -> tuple[str, str]:
    values = {name.lower(): value for name, value in entry.items()}
    return str(values.get("kind") or ""), str(values.get("name") or "")


def write_folder(
    folder: Path,
    entries: Iterable[Mapping[str, Any]],
    *,
    force: bool,
    datacenter: str = "",
    amend: Callable[[EntryFile], str | None] = lambda _: None,
) -> list[Path]:
    """Writes each entry into the file that has it already, or else into KIND/NAME.hcl. Returns the files
    that changed. Without `force`, a file that differs raises EnvironmentProblem before any write.
    `amend` may return a new text for such a file that loses nothing of it. A file may name the
    entries' `datacenter` as a peer."""
    known = {found.key: found for found in read_folder(folder).files} if folder.is_dir() else {}
    taken = {str(entry_file.path).lower() for entry_file in known.values()}
    texts = {}
    safe: dict[Path, str] = {}
    for entry in entries:
        kind, name = key = entry_key(entry)
        file = known.get(key) or known.get((kind, ""))
        stored = orjson.dumps(entry)
        readings = (
            (_normalize_entry(file.body, own_datacenter, stored) for own_datacenter in (datacenter, ""))
            if file
            else ()
        )
        if file and _normalize_entry(stored) in readings:
            continue
        if file and (amended := amend(file)) is not None:
            safe[file.path] = amended
            continue
        path = file.path if file else _unused_path(folder / kind, name, taken)
        is_json = path.suffix.lower() == ".json"
        texts[path] = json.dumps(entry, indent=2) + "\n" if is_json else hcl_writer.dumps(entry)
    if not force and (edited := next((target for target in texts if target.exists()), None)):
        raise EnvironmentProblem(
            f"{edited} has different content: use another directory, or discard it with --force"
        )
    texts |= {
        entry_file.path: safe[entry_file.path]
        for entry_file in known.values()
        if safe.get(entry_file.path, entry_file.text) != entry_file.text
    }
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for path, text in texts.items():
            path.parent.mkdir(exist_ok=True)
            path.write_text(text, "utf-8")
    except OSError as error:
        raise EnvironmentProblem(f"failed to write {error.filename or folder} ({error.strerror})") from error
    return list(texts)


def add_callers(
    file: EntryFile, callers: Sequence[Mapping[str, Any]], *, all_new: bool = False
) -> str | None:
    """Returns the text of a service-intentions file, with each of `callers` added that it does not yet name.

    With `all_new`, returns None if the file names one of them already.
    """
    entry = json.loads(file.body)
    key = next((name for name in entry if name.lower() == "sources"), "Sources")
    sources = entry.get(key) or []
    sources = sources if isinstance(sources, list) else [sources]
    fields = (
        {canonical_key(name): value for name, value in source.items()}
        for source in sources
        if isinstance(source, dict)
    )
    named = [
        source.get("name") for source in fields if not (source.get("peer") or source.get("samenessgroup"))
    ]
    added = [caller for caller in callers if caller["Name"] not in named]
    if all_new and len(added) < len(callers):
        return None
    if not added:
        return file.text
    if file.text.lstrip().startswith("{"):
        return json.dumps(entry | {key: sources + added}, indent=2, ensure_ascii=False) + "\n"
    return f"{file.text.rstrip()}\n{hcl_writer.dumps({key: added})}"  # HCL joins a repeated list


def _normalize_entry(body: bytes, datacenter: str = "", stored: bytes = b"") -> object:
    """Returns a config entry in a canonical form for comparison, or `body` itself if it is invalid.

    References to the peer `datacenter` become local ones. The private key is ignored, because the registry
    hides it.
    """
    from registry.config_entries.api_rules import parse_client_entry
    from registry.config_entries.own_cluster import rewrite_self_references
    from registry.config_entries.schema import to_document

    try:
        shown: dict[str, Any] = to_document(
            rewrite_self_references(
                parse_client_entry(body), datacenter, parse_client_entry(stored) if stored else None
            )
        )
    except UsageError:
        return body
    sources = sorted(map(orjson.dumps, shown.get("Sources", ())))
    return shown | {"Sources": sources, "PrivateKey": "", "Certificate": shown.get("Certificate", "").split()}


def _unused_path(folder: Path, name: str, taken: set[str]) -> Path:
    """Returns a new path in `folder` for the config entry `name`, and adds it to `taken` in lower case.

    The file is never hidden, and its name differs from all others also on a file system that ignores case.
    """
    stem = "_all" if name == "*" else re.sub(r"^\.|[^\w.-]", "_", name)
    while str(path := folder / f"{stem}.hcl").lower() in taken:
        stem += "_"
    taken.add(str(path).lower())
    return path
