"""Runs the table of broken states: `make states`."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.proving import image
from tests.states.table import STATES
from tests.states.ward import Ward
from tests.support.machines import hosts, nspawn_container

pytestmark = [pytest.mark.long, pytest.mark.peer("go")]


class Wards:
    """One mesh serves the states in a row. The state after a failed one gets a new mesh."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._closing = contextlib.ExitStack()
        self._ward: Ward | None = None

    @contextlib.contextmanager
    def whole(self, logs: Path) -> Iterator[Ward]:
        try:
            if self._ward is None:
                lan = self._closing.enter_context(hosts.lan(Path(tempfile.mkdtemp(dir=self._folder))))
                self._ward = Ward(lan, self._folder / "tree")
                self._ward.open()
            yield self._ward
        except BaseException as error:
            for host in self._ward.hosts if self._ward else ():
                (logs / f"{host.name}.journal").write_text(host.journal())
            print(f"{error}\njournals: {logs}")
            self.close()
            raise

    def close(self) -> None:
        self._ward = None
        self._closing.close()


@pytest.fixture(scope="module")
def wards() -> Iterator[Wards]:
    nspawn_container.require()
    image.CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="states-", dir=image.CACHE) as folder:
        image.make(Path(folder, "tree"))
        with contextlib.closing(Wards(Path(folder))) as made:
            yield made


@pytest.mark.parametrize("name", STATES)
def test_doctor_finds_cause_and_its_suggested_fix_works(wards: Wards, name: str, tmp_path: Path) -> None:
    with wards.whole(tmp_path) as ward:
        STATES[name](ward)
        ward.is_whole()
