"""One run: starts the scenes, takes the steps, and keeps the record."""

import shutil
import time
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from random import Random

from tests.proving import gauges, judges
from tests.proving.booted_mesh import BootedMesh, each
from tests.proving.record import Graph, Record, Taken
from tests.proving.scene import CALLER, CODE, Client, Scene, Step, load

REST_S = 3.0  # between steps
DOCTOR_S = 3.0  # between two runs of `weft doctor`
ENDING_S = 120.0  # for the clients' last calls; longer than their units wait
COMPARED_FOR_S = 3000.0  # after an hour the graph forgets calls, so two readings no longer subtract


def draw(seed: int, steps: list[Step]) -> Iterator[Step]:
    """Without end. Each step comes once before any comes again."""
    chance = Random(seed)
    while True:
        yield from chance.sample(steps, len(steps))


def fail(why: object) -> None:
    raise AssertionError(why)


class Run:
    def __init__(self, mesh: BootedMesh, scenes: list[Scene], seed: int) -> None:
        services = tuple(it.name for it in scenes if it.port)
        self.record = Record(began=time.monotonic(), services=services, restores=mesh.restores)
        self._halfway = 0.0
        self._mesh = mesh
        self._scenes = scenes
        self._seed = seed
        self._called = [it for it in scenes if it.port and not it.always]
        self._clients = [client for scene in scenes for client in scene.clients]

    def go(self, steps: Iterable[Step], for_s: float, *, is_fixed: bool, keeps_going: bool = False) -> None:
        """A fixed chain takes all its steps, and lasts at least `for_s`."""
        if self._take(Step("start", self._start)).error:
            return
        end = time.monotonic() + for_s
        self._halfway = end - for_s / 2
        findings: list[str] = []
        for step in steps:
            known, findings = findings, self._rest()
            for finding in (it for it in findings if keeps_going and it not in known):
                self._mesh.tell(f"FINDING: {finding}")
            if (findings and not keeps_going) or (time.monotonic() > end and not is_fixed):
                break
            if step.compared and time.monotonic() < self.record.began + COMPARED_FOR_S:
                self._compare(step)
            else:
                self._heal(self._take(step))
        while not self._rest() and time.monotonic() < end:
            pass
        self._take(Step("end-clients", self._end_clients))
        for scene in self._scenes:
            if scene.finish:
                self._take(Step(f"finish-{scene.name}", scene.finish))

    def by_halves(self, early: Iterator[Step], late: Iterator[Step]) -> Iterator[Step]:
        while time.monotonic() < self._halfway:
            yield next(early)
        yield from late

    def keep_logs(self, folder: Path) -> None:
        self.record.journals = {it.name: it.journal() for it in (*self._mesh.hosts, *self._mesh.others)}
        for host, journal in self.record.journals.items():
            (folder / f"{host}.journal").write_text(journal)
        for host in (it for it in self._mesh.vms if it.has_power):
            for log in host.path("/var/log").glob("*.jsonl"):
                shutil.copy(log, folder)

    def _start(self, mesh: BootedMesh) -> None:
        mesh.form()
        needed = {name for it in self._scenes for name in it.needs}
        for scene in self._scenes:  # in turn, because one of them may restart an agent
            if scene.name in needed:
                self._start_scene(scene)
        each(self._start_scene, [it for it in self._scenes if it.name not in needed])
        upstreams = " ".join(f"--upstream {it.name}={it.port}" for it in self._called)
        mesh.front.run(f"weft enable {CALLER} {upstreams} --token-file team.token")
        mesh.until(lambda: not (ailments := mesh.ailments()) or fail(ailments), "the new mesh is whole")
        each(self._start_client, self._clients)
        mesh.until(lambda: all(gauges.log(mesh, it) for it in self._clients), "all clients run")

    def _start_scene(self, scene: Scene) -> None:
        foreign = {name for it in self._scenes for name in it.programs} - {*scene.programs}
        for machine in scene.machines if foreign else ():  # Nomad's machine gets Weft's `consul`
            self._mesh.machine(machine).run(f"cd /usr/local/bin && rm {' '.join(foreign)}")
        if scene.start:
            scene.start(self._mesh)
        if scene in self._called:
            self._mesh.weft(f"intention create {CALLER} {scene.name}")
            self._mesh.until(lambda: self._mesh.is_passing(scene.name), f"{scene.name} is healthy")

    def _start_client(self, client: Client) -> None:
        python = f"/opt/{client.scene}/bin/python" if load(client.scene).requirements else client.python
        typed = f"env PYTHONPATH={CODE} {python} -m tests.proving.client {client.scene} {client.name}"
        host = self._mesh.machine(client.machine)
        self._mesh.start(host, f"client-{client.name}", f"{typed} >> {gauges.log_path(client)}")

    def _take(self, step: Step) -> Taken:
        taken = Taken(step.name, time.monotonic(), time.monotonic(), step.allowance)
        print(f"{taken.began - self.record.began:6.0f} s  {step.name}  [{taken.began:.0f} in the journals]")
        self._mesh.chance.seed(f"{self._seed}/{len(self.record.steps)}")
        self.record.steps.append(taken)
        try:
            step.take(self._mesh)
        except AssertionError as error:
            taken.error = str(error)
        except Exception:
            taken.error = traceback.format_exc()
        taken.ended = time.monotonic()
        return taken

    def _compare(self, step: Step) -> None:
        """Takes the step between two readings of the graph. Neighbouring steps share one."""
        last = self.record.steps[-1]
        before = last.graphs[1] if last.graphs else self._read_graph(last)
        self._heal(taken := self._take(step))
        if before and not taken.error and (after := self._read_graph(taken)):
            taken.graphs = before, after

    def _read_graph(self, taken: Taken) -> Graph | None:
        try:
            return gauges.graph(self._mesh, [it for it in self._clients if self.record.edge_of(it)])
        except AssertionError as error:
            taken.ailments.append(str(error))
            return None

    def _heal(self, taken: Taken) -> None:
        if taken.error:
            return
        end = taken.ended + judges.HEALS_WITHIN_S
        while time.monotonic() < end and self._unsteady(taken.ended):  # cheaper than `weft doctor`
            time.sleep(0.5)
        while (ailments := self._ailments(taken)) and time.monotonic() < end:
            print(f"{time.monotonic() - self.record.began:6.0f} s    not whole yet: {ailments[0]:.200}")
            time.sleep(DOCTOR_S)
        taken.ailments = ailments
        if taken.allowance.until_whole:
            taken.ended = time.monotonic()
        # The next step must not hide in this one's allowance.
        time.sleep(max(0.0, taken.ended + taken.allowance.for_s - time.monotonic()))

    def _ailments(self, taken: Taken) -> list[str]:
        mesh = self._mesh
        try:
            checked = [it for scene in self._scenes if scene.check for it in scene.check(mesh)]
            if ailments := self._unsteady(taken.ended) or checked or mesh.ailments():
                return ailments
            taken.read_at, taken.keys = time.monotonic(), gauges.written_keys(mesh)
        except AssertionError as error:
            return [str(error)]
        return []

    def _unsteady(self, since: float) -> list[str]:
        """Two answers, because the call of the first may have begun earlier."""
        found = []
        for client in (it for it in self._clients if it.steady):
            last = [it for it in gauges.log(self._mesh, client)[-4:] if it.kind != "connection"][-2:]
            if not all(it.at > since and it.kind == ("refusal" if client.barred else "call") for it in last):
                found.append(f"{client.name} last saw {[(it.kind, it.text) for it in last]}")
        return found

    def _rest(self) -> list[str]:
        time.sleep(REST_S)
        self._observe()
        for host in self._mesh.hosts:
            for key, amount in gauges.usage(host) if host.has_power else ():
                self.record.usage.setdefault(key, []).append(amount)
                if self.record.now > self._halfway:
                    self.record.late_usage.setdefault(key, []).append(amount)
        return judges.findings(self.record)

    def _observe(self) -> None:
        self.record.now = time.monotonic()
        self.record.logs |= {it: log for it in self._clients if (log := gauges.log(self._mesh, it))}

    def _end_clients(self, mesh: BootedMesh) -> None:
        hosts = [mesh.machine(name) for name in {it.machine for it in self._clients}]
        each(
            lambda it: it.run("systemctl stop 'client-*'", timeout_s=ENDING_S),
            [it for it in hosts if it.has_power],
        )
        self.record.is_over = True
        self._observe()
        end = time.monotonic() + judges.HEALS_WITHIN_S
        while not mesh.has_restarted_services:  # the sidecar hears a moment later that a client has gone
            self.record.figures = gauges.figures(mesh, self._called)
            if time.monotonic() > end or not any(it.active for it in self.record.figures.values()):
                return
            time.sleep(1)
