"""`weft unit`: the commands with which Weft's systemd units control a running supervisor."""

import os
import time
from contextlib import suppress
from pathlib import Path

import click

from weft.kernel.errors import EnvironmentProblem, UsageError, WeftError
from weft.protocol.dead_ends import describe_unserved
from weft_instance.runner.steps import UPSTREAMS_S, Step
from weft_instance.supervisor.updates import Reply, Request, UpdateOutcome, ask

from ..options.redirect import validate_service_name
from ..units import application, records, systemd, versions
from ..views.output import say

POLL_S = 0.1
START_S = 30.0  # the time for an agent and a sidecar to start at a boot
ADMIT_S = 60.0  # the time for an application to pass its checks
HAND_OVER_S = 3.0  # no supervisor listens for a moment in a hot restart
RELABEL_S = 3.0  # the time for the registry to take a new version; the application's start waits for it
NO_SIDECAR = "the sidecar does not answer"
OLD_SIDECAR = "the sidecar runs an older version"

_state_dir = click.argument("state_dir", type=click.Path(path_type=Path))


@click.group()
def command() -> None:
    """Wait for a service of `weft enable`, or run a step of Weft's systemd units.

    Only await-service is meant for your own scripts. The units call the other commands.

    STATE_DIR is the --state-dir of a running `weft sidecar --service` or `weft gateway`.
    """


@command.command("await-upstreams")
@_state_dir
def await_upstreams(state_dir: Path) -> None:
    """Wait 30 seconds at most for the sidecar, and at a boot 15 more for an instance of each upstream."""
    # Later, a wait would pass an upstream's outage on to the callers of an application that restarts.
    step = Step.AWAIT_UPSTREAMS if application.starts_at_boot(state_dir.name) else Step.GREET
    if problem := _repeat(state_dir, Request(step), START_S, UPSTREAMS_S).waits_for:
        say(f"warning: {problem}; the application starts anyway", err=True)


@command.command("switch-version")
@_state_dir
def switch_version(state_dir: Path) -> None:
    """Give the instance the version that a deploy has named, because its application is about to start."""
    # `systemctl start` also starts what a running unit wants.
    if not application.has_process(application.attached_unit(state_dir.name)):
        switch_version_now(state_dir.name)


def switch_version_now(key: str) -> None:
    if not (version := versions.pending(key)):
        return
    request = Request(Step.RELABEL, versions.switch(key, version))
    problem = _repeat(systemd.SIDECAR_STATE / key, request, HAND_OVER_S, RELABEL_S).waits_for
    if problem in (NO_SIDECAR, OLD_SIDECAR):  # it may have read its settings already
        systemd.queue_restart(systemd.sidecar_unit(key))
    if problem:
        say(f"warning: the catalog gets the version {version} later: {problem}", err=True)


@command.command()
@_state_dir
def admit(state_dir: Path) -> None:
    """End a drain, and wait 60 seconds at most until the instance is in service."""
    if problem := _repeat(state_dir, Request(Step.ADMIT), HAND_OVER_S, ADMIT_S).waits_for:
        say(f"warning: the instance gets no calls yet: {problem}", err=True)


@command.command("await-service")
@click.argument("service", metavar="NAME")
@click.option("--id", "instance_id", default="", metavar="ID", help="Wait only for this instance of NAME.")
def await_service(service: str, instance_id: str) -> None:
    """Wait 60 seconds at most until the service NAME of `weft enable` passes its checks and its drain has
    ended. Otherwise exit with 1. Needs root.

    If no route leads to the instance, as to a standby, the command says so. It then exits with 1 only if the
    service's calls go where no instance is healthy.
    """
    # weft-traffic@ cannot report this: if its start failed, systemd would not drain at the next stop.
    validate_service_name(service, "NAME")
    systemd.require()
    chosen = records.of_service(service, instance_id)
    if not chosen:
        what = "NAME and --id" if instance_id else "NAME"
        raise EnvironmentProblem(
            f"{instance_id or service} is not enabled on this machine; pass the {what} of `weft enable`"
        )
    for record in chosen:
        name = record.id if instance_id or len(chosen) > 1 else service
        if version := _await_version(record):
            raise EnvironmentProblem(f"{name} does not run the version {version} yet; restart its unit")
        reply = _repeat(systemd.SIDECAR_STATE / record.key, Request(Step.ADMIT), START_S, ADMIT_S)
        if reply.waits_for:
            raise EnvironmentProblem(f"{name} gets no calls: {reply.waits_for}")
        if reply.unserved:
            raise EnvironmentProblem(f"{name} is healthy, but {describe_unserved(service, reply.unserved)}")
        if reply.unrouted:
            say(f"{name} is healthy, but gets no calls: {reply.unrouted}", err=True)


def _await_version(record: records.Record) -> str:
    """Waits while systemd is about to start the application. Returns the version that is still pending."""
    ends = time.monotonic() + ADMIT_S
    while versions.pending(record.key) and time.monotonic() < ends:
        if not (record.unit and systemd.show(record.unit, "Job")):
            break
        time.sleep(POLL_S)
    return versions.pending(record.key)


@command.command()
@_state_dir
@click.argument("unit", required=False)
def drain(state_dir: Path, unit: str | None) -> None:
    """Drain the instance, because its application UNIT is about to stop. Without UNIT, do nothing."""
    if unit and (problem := _repeat(state_dir, Request(Step.DRAIN), HAND_OVER_S, HAND_OVER_S)):
        say(f"warning: {problem}; {unit} stops without a drain", err=True)


@command.command()
@_state_dir
def reload(state_dir: Path) -> None:
    """Replace the running process by a hot restart, with this command's environment.

    If the new process fails, the old one keeps serving. The exit code is 2 if only a restart can replace it.
    """
    reply = ask(state_dir, Request(Step.RELOAD, dict(os.environ)))
    if reply is None or reply.outcome is UpdateOutcome.NEEDS_RESTART:
        raise UsageError("no sidecar that has a hot restart answers; restart the unit instead")
    if problem := _repeat(state_dir, Request(Step.GREET), START_S, START_S).waits_for:
        raise EnvironmentProblem(f"{problem} after its hot restart; restart the unit")


@command.command("renew-secrets")
def renew_secrets() -> None:
    """Give each service's and gateway's unit that stores an outdated local secret the current one."""
    from . import unit_secrets

    problems = []
    for holder in unit_secrets.holders():
        try:
            if unit_secrets.renew(holder):
                say(f"{holder.unit} has a new local secret")
        except WeftError as error:
            problems.append(f"{holder.unit}: {error}")
    if problems:
        raise EnvironmentProblem(f"failed to check the local secret of {'; '.join(problems)}")


@command.command("serve-proxy")
@_state_dir
@click.argument("runtime_dir", type=click.Path(path_type=Path))
def serve_proxy(state_dir: Path, runtime_dir: Path) -> None:
    """Run a shared proxy, whose listening socket is the standard input. STATE_DIR is its own."""
    from . import unit_proxy

    unit_proxy.serve(state_dir, runtime_dir)


@command.command("hold-ports")
@click.argument("folder", type=click.Path(path_type=Path))
def hold_ports(folder: Path) -> None:
    """Keep the ports that the files in FOLDER list closed to other machines."""
    from weft_instance.ports.holder import become_holder

    become_holder(folder)


def _repeat(state_dir: Path, request: Request, absent_s: float, unfinished_s: float) -> Reply:
    """Sends `request` to the supervisor until its step is done. Otherwise `waits_for` says why not.

    The supervisor gets `absent_s` to answer at all, and then `unfinished_s` to finish.
    """
    ends = time.monotonic() + absent_s
    has_answered = False
    while True:
        reply = None
        with suppress(EnvironmentProblem):
            reply = ask(state_dir, request)
        if reply is not None:
            if reply.outcome is UpdateOutcome.NEEDS_RESTART:
                return Reply(waits_for=OLD_SIDECAR)
            if not reply.waits_for:
                return reply
            if not has_answered:
                ends = time.monotonic() + unfinished_s
                has_answered = True
        if time.monotonic() >= ends:
            return reply or Reply(waits_for=NO_SIDECAR)
        time.sleep(POLL_S)
