"""`weft doctor`: checks this machine and the mesh for problems."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import click

from ..kernel.errors import ConfigError, EnvironmentProblem
from .api_client import ApiClient, is_address_given, takes_address
from .doctor_finding import Finding
from .output import show_result, takes_format

OUR_NAMES = ("weft", "registry", "sidecar", "ca")
"""Import names that we install. pip warns of no clash: the last one installed overwrites the others."""

LOOPBACK = (
    "every process on this machine can use a sidecar's loopback listeners and so call as its service; on "
    "a shared machine, set LocalBindSocketPath and LocalBindSocketMode"
)


@click.command("doctor")
@click.option(
    "--credential",
    "credential_path",
    type=click.Path(path_type=Path),
    help="Also check this credential file.",
)
@takes_address
@takes_format
@click.pass_context
def command(context: click.Context, api: ApiClient, form: str, credential_path: Path | None) -> None:
    """Check this machine and the mesh for problems.

    The local checks cover Weft's requirements, redirects and exposed listeners. The mesh checks cover the
    leader, this machine's membership, sidecars, certificate expiry, and services that have no allowed caller.
    The command changes nothing.

    The command exits 1 if it finds a problem. An unreachable registry counts as a problem only if you gave
    its address.
    """
    from .doctor_queries import look

    found = [*_findings(credential_path), *look(api, is_given=is_address_given(context))]
    document = [{"Level": it.level, "Text": it.text} for it in found]
    show_result(form, document, *(f"{it.level:8} {it.text}" for it in found))
    problems = sum(it.level == "problem" for it in found)
    if problems:
        raise EnvironmentProblem(f"{problems} problem(s) found; fix those marked above")


def _findings(credential_path: Path | None) -> Iterator[Finding]:
    import importlib.metadata

    from . import doctor_redirects

    yield from clashes(importlib.metadata.packages_distributions())
    yield _memory_files()
    yield _event_loop()
    if credential_path is not None:
        yield _credential(credential_path)
    yield from doctor_redirects.findings()
    yield Finding("note", LOOPBACK)


def clashes(installed: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    """Other distributions that install our import names. `installed`: import name -> distributions."""
    others = {name: sorted({*installed.get(name, ())} - {"weft"}) for name in OUR_NAMES}
    for name, distributions in others.items():
        if distributions:
            yield Finding(
                "problem",
                f"{' and '.join(distributions)} also installs the package {name!r}; "
                "give Weft a virtual environment of its own",
            )
    if not any(others.values()):
        yield Finding("ok", "no other package takes the import names of Weft")


def _memory_files() -> Finding:
    import os

    try:
        handle = os.memfd_create("weft-doctor")
    except (AttributeError, OSError):
        return Finding("problem", "anonymous memory files are missing: Weft needs Linux 3.17 or newer")
    try:
        reachable = Path(f"/proc/self/fd/{handle}").exists()
    finally:
        os.close(handle)
    if not reachable:
        return Finding("problem", "/proc is not mounted; TLS keys are loaded through it")
    return Finding("ok", "TLS keys load from memory")


def _event_loop() -> Finding:
    import importlib.util

    if importlib.util.find_spec("uvloop") is None:
        return Finding("note", "uvloop is not installed; a sidecar then needs far more CPU")
    return Finding("ok", "uvloop is installed")


def _credential(path: Path) -> Finding:
    from ..kernel.credential import load

    try:
        credential = load(path)
    except ConfigError as error:
        return Finding("problem", str(error))
    return Finding("ok", f"{path} is the credential of {credential.instance_key}")
