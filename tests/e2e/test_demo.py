"""The demo proves itself; here: what it leaves behind, and that it survives taken ports."""

import contextlib
import re
import signal
import socket
from collections.abc import Iterator

import pytest

from examples.demo.demo_mesh import APP_PORT, HTTP_PORT, PUBLIC_PORT
from tests.support.manual.demo import DEADLINE_S, demo
from tests.support.waiting import until


@contextlib.contextmanager
def taken(*ports: int) -> Iterator[list[int]]:
    """Listens on those of the ports that are free, and gives them."""
    with contextlib.ExitStack() as stack:
        held = []
        for port in ports:
            listener = stack.enter_context(socket.socket())
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with contextlib.suppress(OSError):
                listener.bind(("127.0.0.1", port))
                listener.listen()
                held.append(port)
        yield held


async def test_demo_once_passes_with_default_ports_taken_and_cleans_up() -> None:
    with taken(HTTP_PORT, APP_PORT + 2, PUBLIC_PORT) as held, demo("--once") as running:
        assert held, "all default ports are somebody else's"
        await until(lambda: running.process.exit_code is not None, "the demo ends", DEADLINE_S)
        said = running.said()
        assert running.process.exit_code == 0, said
        for port in held:
            assert re.search(rf"port {port} \(.*\) is taken, using \d+", said)
        ports = re.findall(r"127\.0\.0\.1:(\d+)", said)
        assert max(map(int, ports)) < 32_768, "an outgoing connection can take a higher port"
        assert "Every step was verified" in said
        assert "payments-2" not in said.split("left for you to find")[1]
        assert re.search(r"web UI: http://127.0.0.1:\d+/ui/", said)
        assert running.family() == []
        assert sorted(path.name for path in running.output.parent.iterdir()) == ["output"]


@pytest.mark.parametrize(
    ("number", "when", "code"),
    [
        (signal.SIGINT, "1. ", 130),
        (signal.SIGKILL, "2. ", -signal.SIGKILL),
        pytest.param(signal.SIGTERM, "3. ", 130, marks=pytest.mark.long),
        pytest.param(signal.SIGINT, "Ctrl-C ends it", 0, marks=pytest.mark.long),
    ],
    ids=["SIGINT early", "SIGKILL", "SIGTERM", "SIGINT at the end"],
)
async def test_interrupted_demo_leaks_no_process(number: signal.Signals, when: str, code: int) -> None:
    with demo() as running:
        process = running.process
        await until(
            lambda: when in running.said() or process.exit_code is not None, f"it says {when}", DEADLINE_S
        )
        assert process.exit_code is None, running.said()
        process.signal(number)
        await until(lambda: process.exit_code is not None, "it ends")
        await until(lambda: running.family() == [], "all have ended")
        assert process.exit_code == code
