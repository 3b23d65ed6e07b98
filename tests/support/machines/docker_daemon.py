"""An engine for containers, of one test run alone: dockerd in a network namespace of its own."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from release import wheels
from tests.support.machines.debian import base_tree, with_packages, with_python
from tests.support.plugins import external_programs
from tests.support.plugins.own_network import outside
from tests.support.processes import Child
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

BUILD_BASE = f"python:{wheels.PYTHON}"
BASE = f"{BUILD_BASE}-slim"
PATIENCE_S = 60.0


def require() -> None:
    """Skips, by name, where there can be none."""
    for program in ("dockerd", "docker", "debootstrap"):
        external_programs.require(program)
    if os.geteuid() != 0:
        pytest.skip("an engine of one's own needs root")


class Engine:
    """`close` ends it and what it runs."""

    def __init__(self, folder: Path, in_network: Sequence[str] = ("unshare", "-n")) -> None:
        self._folder = folder
        self.host = f"unix://{folder}/sock"
        # The network namespace outlives the engine, which may be started again.
        holder = [*in_network, "sh", "-c", "ip link set lo up; echo; exec sleep infinity"]
        self._network = Child(holder, stdout=subprocess.PIPE)
        with self._network.stdout as begun:
            begun.readline()
        self._engine = self._started()

    def ask(self, *words: str, check: bool = True, **environment: str) -> str:
        command = ["docker", "-H", self.host, *words]
        done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **environment})
        assert not check or done.returncode == 0, f"{words}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout.strip() if done.returncode == 0 else ""

    def build(self, context: str | bytes, tag: str) -> None:
        """From the text of a Dockerfile, or from an archive."""
        command = ["docker", "-H", self.host, "build", "-q", "--pull=false", "-t", tag, "-"]
        environment = {**os.environ, "DOCKER_BUILDKIT": "0"}
        subprocess.run(command, input=os.fsencode(context), env=environment, check=True)

    def beside(self, *command: str) -> list[str]:
        """The command as run on the engine's machine: it reaches this engine and its published ports."""
        inside = ["nsenter", "-t", str(self._network.pid), "-n"]
        return [*inside, "env", "-u", "DOCKER_CONTEXT", f"DOCKER_HOST={self.host}", *command]

    def fetch(self, url: str) -> str:
        """What a program on the engine's machine gets."""
        inside = self.beside("curl", "-sS", "--max-time", "30", url)
        return subprocess.run(inside, capture_output=True, text=True, check=True).stdout

    def restart(self) -> None:
        """As with the machine: containers end, and start again as their restart policies say."""
        self._engine.stop(PATIENCE_S)
        self._engine = self._started()

    def close(self) -> None:
        for container in self.ask("ps", "-aq", check=False).split():
            self.ask("rm", "-f", container, check=False)
        for process in (self._engine, self._network):
            process.stop(PATIENCE_S)

    def _started(self) -> Child:
        inside = ["nsenter", "-t", str(self._network.pid), "-n"]
        # Nobody answers there, and says so at once: names from outside are unknown.
        inside += ["dockerd", "--dns=127.0.0.1"]
        places = [f"--data-root={self._folder}/data", f"--exec-root={self._folder}/exec"]
        command = [*inside, *places, f"--pidfile={self._folder}/pid", "-H", self.host]
        started = Child(command, self._folder / "log")
        eventually(lambda: self.ask("version", check=False), "the engine answers", PATIENCE_S)
        return started


@contextmanager
def own_engine() -> Iterator[Engine]:
    require()
    with tempfile.TemporaryDirectory(prefix="weft-engine-", ignore_cleanup_errors=True) as folder:
        engine = Engine(Path(folder))
        try:
            yield engine
        finally:
            engine.close()


def compose_program() -> str:
    """A current Compose. Debian 12 has 1.29."""
    with outside():
        tools = subprocess.check_output([PROJECT / ".ci/install-tools", "docker-compose=5"], text=True)
    return f"{tools.strip()}/docker-compose"


def add_application_images(engine: Engine) -> None:
    """Debian's programs stand for the official images that examples/compose names. Only one has Python."""
    _import(engine, with_packages(base_tree(), ["curl", "nginx-light", "redis-server"]), BASE)
    plain = f"FROM {BASE}\nRUN rm -r /usr/bin/python* /usr/lib/python3*\n"
    nginx = r"""
        RUN rm /etc/nginx/sites-enabled/*
        RUN printf '#!/bin/sh\nexec "$@"' | install /dev/stdin /docker-entrypoint.sh
        ENTRYPOINT ["/docker-entrypoint.sh"]
        CMD ["nginx", "-g", "daemon off;"]
        STOPSIGNAL SIGQUIT
    """
    engine.build(plain, "debian:13-slim")
    engine.build(plain + nginx, "nginx:1")
    engine.build(plain + 'CMD ["redis-server", "--protected-mode", "no"]', "redis:7-alpine")


def add_base(engine: Engine) -> None:
    """Debian with conda-forge's Python stands for the official image."""
    with outside():
        tree = with_python(base_tree())
    _import(engine, tree, BASE)


def _import(engine: Engine, tree: Path, name: str, *flags: str) -> None:
    left_out = [f"--exclude=./{name}" for name in ("dev", "proc", "sys", "opt")]
    command = ["docker", "-H", engine.host, "import", *flags, "-", name]
    with Child(["tar", "-C", str(tree), "-c", *left_out, "."], stdout=subprocess.PIPE) as tar:
        subprocess.run(command, stdin=tar.stdout, check=True, stdout=subprocess.DEVNULL)
        tar.stdout.close()
        assert tar.wait() == 0


def build(engine: Engine, folder: Path, tag: str, *, with_compiler: bool) -> None:
    """Weft's image, from the context of `make dist`: a build has no network here.

    The compiler takes minutes, although it does not optimise. Without it, the image runs as plain Python.
    """
    if with_compiler:
        with outside():
            tree = with_python(with_packages(base_tree(), ["gcc", "libc6-dev"]))
        path = "--change=ENV PATH=/usr/local/bin:/usr/bin"
        _import(engine, tree, BUILD_BASE, "--change=ENV CFLAGS=-O0", path)
    else:
        engine.ask("tag", BASE, BUILD_BASE)
    with outside():
        context = wheels.image_context(wheels.build(folder, "sdist"))
    engine.build(context.read_bytes(), tag)


def add_prometheus(engine: Engine) -> None:
    """Stands for the official image that compose.yaml names: Debian's binary on the base image."""
    (tag,) = re.findall(r"prom/prometheus:\S+", (PROJECT / "cluster-compose" / "compose.yaml").read_text())
    if engine.ask("images", "-q", tag):
        return
    dockerfile = f'FROM {BASE}\nCOPY prometheus /usr/bin/\nUSER nobody\nENTRYPOINT ["prometheus"]\n'
    with tempfile.TemporaryDirectory() as context:
        shutil.copy(external_programs.require("prometheus"), context)
        Path(context, "Dockerfile").write_text(dockerfile)
        engine.ask("build", "-q", "--pull=false", "-t", tag, context, DOCKER_BUILDKIT="0")
