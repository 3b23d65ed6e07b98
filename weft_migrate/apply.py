"""Shows, applies or checks the plan of a migration."""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import orjson
from click.decorators import FC

from weft.kernel.errors import EnvironmentProblem, UsageError
from weft.kernel.files import write_private
from weft.protocol.overrides import describe_refusal, override_id
from weft_cli.client.api_options import lazy_api_options
from weft_cli.options.changes import accept_option
from weft_cli.views.output import say, show_json, takes_format

from .registries import Registry
from .report import build_report, show_check, show_plan

if TYPE_CHECKING:
    from weft.answers import Json

    from .translators.plan import Key, Plan, Target


DATA_KINDS = ("key", "query")  # they restrict nobody


def plan_options(function: FC) -> FC:
    options: tuple[Any, ...] = (
        click.option("--apply", is_flag=True, help="Write the plan to Weft."),
        click.option("--check", is_flag=True, help="Compare counts and hashes. Exit with 1 if they differ."),
        click.option("--offline", is_flag=True, help="Plan for an empty cluster, without Weft."),
        click.option(
            "--replace",
            is_flag=True,
            help="Overwrite keys, prepared queries and files that differ from the plan.",
        ),
        accept_option(),
        click.option(
            "--out", type=Path, metavar="DIR", help="Save service definitions, config entries and the report."
        ),
        lazy_api_options,
        takes_format,
    )
    for option in reversed(options):
        function = option(function)
    return function


class Migration:
    """One run of `weft migrate`, with the options of `plan_options`. Each method may raise WeftError."""

    def __init__(self, params: Mapping[str, Any]) -> None:
        if sum(params[flag] for flag in ("apply", "check", "offline")) > 1:
            raise UsageError("specify only one of --apply, --check and --offline")
        self._params = params
        self._is_text = params["form"] != "json"
        self.weft = None if params["offline"] else Registry(params["connect"](), "Weft")

    def target(self, datacenter: str = "dc1") -> Target:
        from .translators.plan import Target

        return self.weft.settings if self.weft else Target(datacenter)

    def run(self, plan: Plan, kinds: Collection[str] = ()) -> int:
        """Shows, saves, applies or checks `plan`, as the options ask. Returns the exit code. Weft's items of
        the given `kinds` are compared even if the plan has no item of that kind."""
        from .translators.consul.rows import normalize_rows
        from .translators.validation import check_definitions

        check_definitions(plan, lambda definition: _validate_definition(definition, plan.target.datacenter))
        params = self._params
        kinds = {*kinds, *(key.kind for key in plan.items)}
        rows = self.weft.read_rows(kinds) if self.weft else {}
        summary = build_report(plan, normalize_rows(rows))
        findings = _find_widenings(summary)
        summary["Accept"] = _override_id(findings, summary, normalize_rows(rows)) if findings else ""
        try:
            if self._is_text and not params["check"]:
                show_plan(summary)
            if params["apply"]:
                self._require_consent(summary, findings)
            if params["out"]:
                _save_plan(params["out"], plan, summary, may_replace=params["replace"])
            if params["apply"] and self.weft:
                written = _apply(self.weft, plan, summary, rows)
                stored = normalize_rows(self.weft.read_rows(kinds))
                summary = build_report(plan, stored) | {"Written": written}
        finally:
            if not self._is_text:
                show_json(summary)
        if self._is_text:
            self._print_summary(summary)
        return int(bool(summary["Changes"]) and (params["apply"] or params["check"]))

    def _require_consent(self, summary: Json, findings: list[str]) -> None:
        if findings and summary["Accept"] not in self._params["accept"]:
            raise UsageError(describe_refusal(findings, [summary["Accept"]]))
        if any(change["Kind"] in DATA_KINDS for change in _replaced(summary)) and not self._params["replace"]:
            raise UsageError("nothing was written: the plan overwrites items in Weft, which needs --replace")

    def _print_summary(self, summary: Json) -> None:
        params = self._params
        count = len(summary["Changes"])
        if params["apply"] or params["check"]:
            show_check(summary, with_read=params["check"])
            verdict = f"Items that differ: {count}." if count else "Weft matches the plan."
            if any(note["Level"] == "dropped" for note in summary["Notes"]):
                verdict += ' The plan lacks what "Not carried over" lists.'
            say("", f"Items written: {summary['Written']}. {verdict}" if params["apply"] else verdict)
        else:
            flags = f"--apply --accept {summary['Accept']}" if summary["Accept"] else "--apply"
            say("", f"Items to write: {count}. Write them with {flags}." if count else "Nothing to write.")
        if summary["Definitions"] and not params["check"]:
            where = f"They are in {params['out']}/services." if params["out"] else "Save them with --out DIR."
            say(f"Service definitions: {len(summary['Definitions'])}. {where}")


def _replaced(summary: Json) -> list[Json]:
    return [change for change in summary["Changes"] if change["Action"] == "replace"]


def _find_widenings(summary: Json) -> list[str]:
    """Any stored rule that the plan overwrites may be a restriction."""
    wider = (note for note in summary["Notes"] if note["Level"] == "wider" and summary["Changes"])
    rules = (change for change in _replaced(summary) if change["Kind"] not in DATA_KINDS)
    return [
        *(f"{note['Resource']} {note['Field']}: {note['Text']}" for note in wider),
        *(f"this overwrites {change['Kind']} {change['Name']}" for change in rules),
    ]


def _override_id(findings: list[str], summary: Json, stored: Mapping[Key, Json]) -> str:
    from .translators.plan import Key

    keys = (Key(change["Kind"], change["Name"]) for change in _replaced(summary))
    versions = (
        orjson.dumps(stored[key], option=orjson.OPT_SORT_KEYS) for key in keys if key.kind not in DATA_KINDS
    )
    return override_id([*findings, *versions])


def _validate_definition(definition: Json, datacenter: str) -> None:
    """Validates a service definition as an agent and the catalog would. Raises WeftError."""
    from registry.catalog.tables.checks import validate_check
    from registry.catalog.tables.services import validate_service
    from registry.local_services.service_definition import NodeRef, parse_service
    from registry.local_services.sidecar_service import expand_sidecar
    from registry.local_services.validation import check_service

    node = "node"
    address = "192.0.2.1"
    sidecar_port = 21_255
    parsed = parse_service(orjson.dumps(definition), NodeRef(node, datacenter))
    registrations = [parsed]
    if parsed.sidecar:
        registrations.append(expand_sidecar(parsed, sidecar_port, address))
    for registration in registrations:
        validate_service(registration.service)
        check_service(registration.service, address)
        for check in registration.checks:
            validate_check(check)


def _apply(weft: Registry, plan: Plan, summary: Json, rows: Mapping[Key, Json]) -> int:
    from .translators.plan import Key

    keys = [Key(change["Kind"], change["Name"]) for change in summary["Changes"]]
    refused = weft.write({key: plan.items[key] for key in keys}, rows)
    for key, reason in refused.items():
        say(f"{key}: {reason}", err=True)
    return len(keys) - len(refused)


def _save_plan(folder: Path, plan: Plan, summary: Json, *, may_replace: bool) -> None:
    """Writes the plan to files. Tokens, key/value data and private keys are left out."""
    from .translators import external
    from .translators.validation import file_name

    documents = {f"services/{name}": {"Service": definition} for name, definition in plan.definitions.items()}
    for key, body in plan.items.items():
        if "Kind" in body and "PrivateKey" not in body:
            documents[f"config/{file_name(*key)}"] = body
        elif key.kind == external.KIND:
            documents[file_name("external", key.name)] = body
    files = {folder / name: _pretty_json(document) for name, document in documents.items()}
    if plan.aliases:
        lines = (f"{host}={service}\n" for host, service in summary["Aliases"].items())
        files[folder / "aliases.txt"] = "".join(lines).encode()
    try:
        new = {
            path: content
            for path, content in files.items()
            if not path.exists() or path.read_bytes() != content
        }
        if not may_replace and (edited := next(filter(Path.exists, new), None)):
            raise UsageError(
                f"nothing was written: {edited} differs from the plan; pass --replace to overwrite it"
            )
        new[folder / "report.json"] = _pretty_json({key: summary[key] for key in ("Read", "Notes")})
        for path, content in new.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            write_private(path, content)
    except OSError as error:
        raise EnvironmentProblem(f"--out {folder}: {error.strerror}; choose another directory") from None


def _pretty_json(document: object) -> bytes:
    return orjson.dumps(document, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)
