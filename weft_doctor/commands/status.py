"""`weft status`: shows the cluster on one screen."""

from collections.abc import Sequence

import click

from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem
from weft_cli.client.api_options import api_options
from weft_cli.views.output import say, show_result, takes_format

from ..finding import DoctorFinding, has_problem, is_consequence, require_complete
from ..overview import Overview, read_overview
from ..status_screen import format_findings, format_overview
from .doctor import diagnose, finding_to_json


@click.command("status")
@api_options
@takes_format
@click.pass_context
def command(context: click.Context, api: ApiClient, form: str) -> None:
    """Show the cluster on one screen: its leader, its servers, and what needs attention.

    "May fail" is the number of servers that the cluster can lose now, and still take writes. Below the
    servers are the problems that `weft doctor` finds, and what could not be checked. Doctor
    also gives the remedies.

    A token with builtin/global-read-only sees everything. The servers' votes and health need operator:read.

    The command exits 1 if it finds a problem, or if no registry answers. It exits 7 if it finds none, but
    could not check everything.
    """
    from ..machine import read_machine

    overview = read_overview(api)
    lines = format_overview(overview, api.cluster)
    if form != "json":
        say(*lines)  # at once, because doctor waits some seconds for a server that hangs
    findings = _select_findings(diagnose(context, api, read_machine()), overview.findings)
    show_result(form, _to_json(overview, findings), *format_findings(findings, len(lines)))
    if has_problem(findings):
        raise EnvironmentProblem(f"there is a problem; `weft doctor{api.cluster_flag}` gives the remedy")
    require_complete(findings)


def _select_findings(
    of_doctor: Sequence[DoctorFinding], of_overview: Sequence[DoctorFinding]
) -> list[DoctorFinding]:
    """Returns the problems, and then the notes on what was not checked. If both sources have a problem with
    the same server, doctor's is kept, because it names the cause."""
    explained = {
        subject for finding in of_doctor if finding.level == "problem" for subject in finding.explains
    }
    findings = [*(finding for finding in of_overview if not is_consequence(finding, explained)), *of_doctor]
    problems = [finding for finding in findings if finding.level == "problem"]
    return [*problems, *(finding for finding in findings if finding.level == "note" and finding.is_unchecked)]


def _to_json(overview: Overview, findings: Sequence[DoctorFinding]) -> dict[str, object]:
    """Whatever the registry did not tell is null."""
    servers = [
        {
            "Name": server.name or None,
            "Address": server.address,
            "Leader": server.address == overview.leader,
            "Voter": server.is_voter,
            "Healthy": server.is_healthy,
            "Alive": server.is_alive,
            "Version": server.version or None,
        }
        for server in overview.servers
    ]
    return {
        "Datacenter": overview.datacenter or None,
        "Address": overview.address,
        "Node": overview.node or None,
        "Engine": overview.engine or None,
        "Leader": overview.leader,
        "FailureTolerance": overview.failure_tolerance,
        "Servers": servers,
        "Findings": [finding_to_json(finding) for finding in findings],
    }
