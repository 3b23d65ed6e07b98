"""`weft plan`: says what a folder of config entries would change."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from weft.api_client.client import ApiClient
from weft.protocol.changes import apply_error

from ..client.api_options import multi_cluster_options
from ..folders.planning import Folder
from ..folders.rollout import Progress, roll_out
from ..options.changes import folder_options, strict_options
from ..views.changes import format_entry_count, format_finding, plan_lines, section
from ..views.output import say, show_result, takes_format

CHANGES_EXIT_CODE = 3


@click.command()
@folder_options
@strict_options("Exit with 1 if `apply --strict --watch` would refuse the plan.")
@click.option("--offline", is_flag=True, help="Only validate the files, without a registry.")
@multi_cluster_options
@takes_format
def command(
    connect: Callable[[], list[ApiClient]], form: str, directory: Path, offline: bool, **options: Any
) -> None:
    """Show what a folder of config entries would change, and the affected calls.

    Each .hcl or .json file below DIR holds one entry. The exit code is 0 if nothing would change, 3 if
    something would, 2 if the files are invalid, and 1 if `weft apply` would refuse, or for any other error.
    """
    folder = Folder(directory, form, options["owner"], options["prune"], options["strict"])
    if offline:
        checked = folder.check()
        warnings = section("Warnings", map(format_finding, checked["Warnings"]))
        lines = warnings + section("Notes", checked["Notes"])
        show_result(form, checked, *lines, f"Valid: {format_entry_count(len(folder.files))}.")
        return
    clients = connect()

    def step(progress: Progress) -> None:
        plan = folder.plan(progress.api)
        progress.document = dict(plan)
        hint = f"With --since {plan['Since']}, `weft apply` refuses if somebody changes these entries first."
        if form != "json":
            say(*plan_lines(plan), *([hint] if plan["Entries"] and len(clients) == 1 else []))
        if why := apply_error(
            plan["Warnings"], plan.get("Accept", ""), options["accept"], strict=options["strict"]
        ):
            raise click.ClickException(why)
        progress.state, progress.exit_code = (
            ("planned", CHANGES_EXIT_CODE) if plan["Entries"] else ("unchanged", 0)
        )

    roll_out(clients, form, step)
