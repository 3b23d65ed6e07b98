"""`weft doctor`: checks this machine and the mesh for problems."""

import os
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from weft.api_client.client import ROOT_VARIABLES, TOKEN_FILE_VARIABLES, ApiClient
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft_cli.client.api_options import api_options, is_address_given
from weft_cli.views.output import show_result, takes_format
from weft_cli.views.progress import working

from ..finding import DoctorFinding, Step, note, problem, require_complete

if TYPE_CHECKING:
    from ..machine import Machine

OUR_NAMES = ("weft", "weft_cli", "weft_doctor", "weft_instance", "weft_migrate", "registry", "sidecar", "ca")
"""Weft's top-level packages. If another distribution uses one of these names, pip silently overwrites it."""

LOOPBACK = (
    "every process on this machine can call an application directly, and as its service unless that has a "
    "user of its own; on a shared machine, use --user, a unit's User=, or LocalBindSocketPath"
)


@click.command("doctor")
@click.option(
    "--credential",
    "credential_path",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Also check this credential file.",
)
@api_options
@takes_format
@click.pass_context
def command(context: click.Context, api: ApiClient, form: str, credential_path: Path | None) -> None:
    """Check this machine and the mesh for problems.

    The local checks cover Weft's requirements, its units and processes, the disk, the agent's certificate,
    redirects, and open and closed ports. They need no token, but some need root. The mesh checks cover each
    server's cluster and clock, disks, logs and resolvers that hang, the backup, nodes, sidecars,
    certificates, calls that find no instance, and services that have no allowed caller.

    A remedy follows its finding, as lines "on MACHINE: COMMAND". Run them as root, in their order. Doctor
    itself changes nothing.

    The command exits 1 if it finds a problem. A registry that does not answer is one, unless nothing listens
    at the default address and this machine has none of Weft's units or instances. It exits 7 if it finds
    none, but could not check everything, as without a token.
    """
    from ..machine import read_machine

    machine = read_machine()
    mesh = diagnose(context, api, machine)
    findings = [*_local_findings(machine.name, credential_path), *mesh]
    document = [finding_to_json(finding) for finding in findings]
    show_result(form, document, *(line for finding in findings for line in _format_finding(finding)))
    problems = sum(finding.level == "problem" for finding in findings)
    if problems:
        raise EnvironmentProblem(
            f"doctor found {problems} problem{'s' * (problems > 1)}; fix what is marked above"
        )
    require_complete(findings)


@working("Checking the mesh")
def diagnose(context: click.Context, api: ApiClient, machine: Machine) -> list[DoctorFinding]:
    """Runs the checks of the mesh and of `machine`'s processes, with the command's connection flags."""
    from ..causes import run_checks

    is_given = is_address_given(context)
    shares_token = not context.meta.get("token")
    flags = _connection_flags(context, api)
    return run_checks(machine, api, flags, is_given=is_given, shares_token=shares_token)


def finding_to_json(finding: DoctorFinding) -> dict[str, object]:
    """Returns a finding as JSON. `Text` repeats the remedy, so a script may ignore `Remedy`."""
    text = "; ".join((finding.text, *map(str, finding.remedy)))
    remedy = [{"On": step.machine, "Run": step.command} for step in finding.remedy]
    return {"Level": finding.level, "Text": text} | ({"Remedy": remedy} if remedy else {})


def _format_finding(finding: DoctorFinding) -> list[str]:
    return [f"{finding.level:8} {finding.text}", *(f"{'':10} {step}" for step in finding.remedy)]


def _connection_flags(context: click.Context, api: ApiClient) -> str:
    """Returns the flags that point a suggested command at this registry. They never contain a token."""
    if api.cluster:
        own = {
            "--token-file": _file_option(context, "token_file", ()),
            "--ca-file": _file_option(context, "ca_file", ()),
        }
        return _join_flags({"--cluster": api.cluster, **own})
    token_file = (
        "" if context.meta.get("token") else _file_option(context, "token_file", TOKEN_FILE_VARIABLES)
    )
    files = {"--token-file": token_file, "--ca-file": _file_option(context, "ca_file", ROOT_VARIABLES)}
    return _join_flags({"--http-addr": api.registry if is_address_given(context) else "", **files})


def _join_flags(flags: dict[str, str]) -> str:
    return shlex.join(word for flag in flags.items() if flag[1] for word in flag)


def _file_option(context: click.Context, name: str, variables: Sequence[str]) -> str:
    path = context.meta.get(name) or next(filter(None, map(os.environ.get, variables)), "")
    return str(Path(path).absolute()) if path else ""


def _local_findings(here: str, credential_path: Path | None) -> Iterator[DoctorFinding]:
    import importlib.metadata

    from .. import ports, redirects

    yield from check_package_conflicts(importlib.metadata.packages_distributions())
    yield _check_memfd(here)
    yield _check_uvloop(here)
    yield _check_hot_path()
    if credential_path is not None:
        yield _check_credential(here, credential_path)
    yield from redirects.check_redirects(here)
    yield from ports.check_ports(here)
    yield DoctorFinding("note", LOOPBACK)


def check_package_conflicts(installed: Mapping[str, Sequence[str]]) -> Iterator[DoctorFinding]:
    """Reports other distributions that use our import names. `installed` maps names to distributions."""
    others = {name: sorted({*installed.get(name, ())} - {"weft"}) for name in OUR_NAMES}
    for name, distributions in others.items():
        if distributions:
            yield DoctorFinding(
                "problem",
                f"{' and '.join(distributions)} also installs the package {name!r}; "
                "give Weft a virtual environment of its own",
            )
    if not any(others.values()):
        yield DoctorFinding("ok", "no other package uses Weft's import names")


def _check_memfd(here: str) -> DoctorFinding:
    from weft.host import linux

    try:
        linux.check_kernel()
    except EnvironmentProblem as error:
        return problem(str(error))
    handle = linux.memfd_create("weft-doctor")
    try:
        reachable = Path(f"/proc/self/fd/{handle}").exists()
    finally:
        os.close(handle)
    if not reachable:
        return problem(
            "/proc is not mounted; TLS keys are loaded through it", Step(here, "mount -t proc proc /proc")
        )
    return DoctorFinding("ok", "TLS keys load from memory")


def _check_uvloop(here: str) -> DoctorFinding:
    import importlib.util

    if importlib.util.find_spec("uvloop") is None:
        step = Step(here, f"{shlex.quote(sys.executable)} -m pip install uvloop")
        return note("uvloop is not installed; a sidecar then needs far more CPU", step)
    return DoctorFinding("ok", "uvloop is installed")


def _check_hot_path() -> DoctorFinding:
    from sidecar import compiled

    text = f"the sidecar's hot path is {compiled.describe_mode()}"
    if not compiled.load():
        return DoctorFinding("ok", text)
    mend = (
        "unset it"
        if compiled.is_plain_forced()
        else "install Weft again with build-essential and Python's headers"
    )
    return note(f"{text}; to save CPU, {mend}")


def _check_credential(here: str, path: Path) -> DoctorFinding:
    from weft.identity.credential import load

    try:
        credential = load(path)
    except ConfigError as error:
        step = Step(here, f"chmod 600 {shlex.quote(str(path.absolute()))}")
        return problem(str(error), *([step] if error.has_code(Code.FILE_EXPOSED) else []))
    return DoctorFinding("ok", f"{path} is the credential of {credential.instance_key}")
