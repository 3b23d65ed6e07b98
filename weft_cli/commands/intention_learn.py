"""`weft intention audit` and `learn`: the way from default allow to default deny."""

from pathlib import Path
from shlex import quote

import click

from weft.answers import Json
from weft.answers.intentions import Intention, LearnedIntentions, Pair
from weft.api_client.client import ApiClient, TooOld

from ..client import name_completion
from ..client.api_options import api_options
from ..client.conditional import if_unchanged
from ..client.rows import intention_source
from ..client.suggestions import warn_unknown_services
from ..client.writes import show_write
from ..folders.files import EntryFile, add_callers, entry_key, write_folder
from ..options.changes import force_option, note_option, note_query
from ..views.changes import section
from ..views.output import say, show_result, takes_format


@click.command()
@click.argument("service", default="*", shell_complete=name_completion.complete_services)
@note_option
@api_options
@takes_format
def audit(api: ApiClient, form: str, service: str, note: str) -> None:
    """Let calls without an intention pass, and count and log them.

    This applies to calls to SERVICE, or to all services. Deny intentions still apply, and calls from peers
    are still denied. The entries of `weft intention learn` end the audit mode.
    """
    entry = {"Kind": "default-intention", "Name": service, "Action": "audit"}
    # The write comes before any read, because only a write waits for a registry that is starting.
    old: Json = {}
    if not api.write("PUT", "/v1/config", if_unchanged(None) | note_query(note), entry):
        old = api.get(f"/v1/config/default-intention/{service}", consistent="")
        if not api.write("PUT", "/v1/config", if_unchanged(old) | note_query(note), old | entry):
            raise click.ClickException(
                f"someone changed default-intention/{service} meanwhile; check it, and try again"
            )
    warn_unknown_services(api, service, only_near=True)
    calls = "Calls" if service == "*" else f"Calls to {service}"
    line = f"{calls} without an intention now pass. To list them: weft intention learn"
    show_write(form, entry, line, has_changed=old.get("Action") != "audit")
    rows: list[Intention] = api.get("/v1/connect/intentions/match", by="destination", name=service)[service]
    for row in rows:
        if intention_source(row) == "*":
            say(f"warning: the intention * => {row['DestinationName']} still decides these calls", err=True)


@click.command()
@click.argument(
    "directory", type=click.Path(path_type=Path, file_okay=False), metavar="[DIR]", required=False
)
@click.option("--service", default="*", metavar="NAME", help="Learn only the callers of this service.")
@click.option("--methods", is_flag=True, help="Allow each caller only the gRPC methods that it has called.")
@force_option
@api_options
@takes_format
def learn(
    api: ApiClient, form: str, directory: Path | None, service: str, methods: bool, force: bool
) -> None:
    """Write the intentions that the last month's calls need, as files for review.

    The files also deny all other calls, once you apply them. Without DIR, the command only lists the calls
    that have no intention, and the intentions that no call has used.

    --methods also narrows the intentions that exist. A caller keeps all methods if the record may lack some
    of its calls, and the output says why.
    """
    query = {"methods": ""} if methods else {}
    learned: LearnedIntentions = api.get("/v1/mesh/learned-intentions", service=service, **query)
    if methods and "Methods" not in learned:
        raise TooOld("--methods")
    limited = [pair for pair in learned.get("Methods", ()) if pair["Methods"]]
    unlimited = [pair for pair in learned.get("Methods", ()) if pair["Obstacle"]]
    warn_unknown_services(api, service, only_near=True)
    failovers = learned.get("Failovers", [])

    def amend(file: EntryFile) -> str | None:
        kind, name = file.key
        if kind == "default-intention":
            return file.text.replace('"audit"', '"deny"') if file.text.count('"audit"') == 1 else None
        pairs: list[Pair] = [*learned["Calls"], *failovers, *limited]
        callers = {pair["Source"] for pair in pairs if pair["Destination"] == name}
        entry = next(candidate for candidate in learned["Entries"] if entry_key(candidate) == file.key)
        local = (
            source for source in entry["Sources"] if not (source.get("Peer") or source.get("SamenessGroup"))
        )
        return add_callers(file, [source for source in local if source["Name"] in callers], all_new=methods)

    files = (
        list(map(str, write_folder(directory, learned["Entries"], force=force, amend=amend)))
        if directory
        else []
    )
    calls = [
        f"{_pair(call)}: last on {call['LastSeen'][:10]}"
        + (f", {call['Audited']:,} in audit mode" if call["Audited"] else "")
        for call in learned["Calls"]
    ]
    calls += (f"{_pair(failover)}: at a failover" for failover in failovers)
    unused = map(_pair, learned["Unused"])
    review = f"Review the files, then run: weft apply {quote(str(directory))} --strict --watch 2m"
    show_result(
        form,
        {**learned, "Files": files},
        *section("Calls without an intention", calls or ["none"]),
        *section(
            "Limited to these methods", (f"{_pair(pair)}: {', '.join(pair['Methods'])}" for pair in limited)
        ),
        *section("Not limited to methods", (f"{_pair(pair)}: {pair['Obstacle']}" for pair in unlimited)),
        *section("Intentions that no call has used", unused),
        *section("Notes", learned["Notes"]),
        *section("Files written", files or ["none"] * bool(directory)),
        review + api.cluster_flag if directory else "To get the intentions as files, name a directory.",
    )


def _pair(row: Pair) -> str:
    return f"{row['Source']} => {row['Destination']}"


COMMANDS = (audit, learn)
