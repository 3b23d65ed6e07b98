"""The real `consul lock` runs one job on one of two machines, as docs/guides/locks.md says."""

import json
from pathlib import Path

from tests.proving.scene import Scene
from tests.proving.scenes.holders import Contest

scene = Scene("lock", programs=("consul",), machines=("lock1", "lock2"), needs=("holders",), by_name=True)
contest = Contest(scene)
PID = "/run/scheduler.pid"
JOB = f"#!/bin/sh\necho $$ > {PID}.new && mv {PID}.new {PID} && exec sleep infinity\n"


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    token = mesh.token("scheduler", guides.file("locks", "scheduler.hcl"))
    for host in map(mesh.machine, scene.machines):
        host.write("/etc/scheduler.token", token)
        host.write("/usr/local/bin/scheduler", JOB, 0o755)
        host.write("/etc/systemd/system/scheduler.service", guides.file("locks", "scheduler.service"), 0o644)
        host.run("systemctl enable --now scheduler")
    mesh.until(lambda: not the_key_is_locked(mesh), "a machine has the lock")
    mesh.contests.append(contest)


@scene.checks
def the_key_is_locked(mesh):
    (key,) = json.loads(mesh.get("/v1/kv/locks/scheduler/.lock"))
    return [] if key.get("Session") else ["no machine has the lock of the scheduler"]


@scene.witness
def the_child_runs(log):
    while log.goes_on(0.2):
        pid = Path(PID).read_text().strip() if Path(PID).exists() else "none"
        if Path("/proc", pid).exists():
            log.holds(pid)
        else:
            log.waits()
