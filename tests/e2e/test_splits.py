"""A hundred thousand requests through real sidecars come out of a split as its weights say; users stay.

h2load calls, and each version's application counts what it served.
"""

import json
import math
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.processes import Child, start_backend
from tests.support.plugins.external_programs import find
from tests.support.processes import free_port
from tests.support.real_processes.dev_mesh import HOST, DevMesh, Member
from tests.support.waiting import eventually
from weft.identity.credential import Credential

pytestmark = [pytest.mark.peer("h2load")]

REQUESTS = 100_000
WEIGHTS = (90.0, 9.95, 0.05)  # percent; the last is 50 requests
SIGMAS = 3
USERS, OF_EACH = 250, 400  # also 100,000
VERSIONS = ("v1", "v2", "v3")


class Field:
    """A caller's sidecar, those of three versions of `shop`, and their applications."""

    def __init__(self, mesh: DevMesh, stack: ExitStack, folder: Path) -> None:
        self.mesh = mesh
        self.members: list[Member] = []
        self.apps: list[Child] = []
        for version in VERSIONS:
            (folder / version).mkdir()
            app, port = start_backend(stack, folder / version)
            self.apps.append(app)
            self.members.append(self._version(version, port))
        subsets = {it: {"Filter": f"Service.Meta.version == {it}"} for it in VERSIONS}
        self.write("service-defaults", Protocol="grpc")
        self.write("service-resolver", Subsets=subsets)
        self.caller = mesh.add("shopper", upstreams=["shop"], app_port=free_port())
        mesh.registry.intend("shopper", "shop", "allow")
        for member in self.members:  # each waits for its own alone, as they share a service
            mesh.wait(member)
        mesh.wait(self.caller)

    def _version(self, version: str, app_port: int) -> Member:
        member = self.mesh.member("shop", VERSIONS.index(version) + 1, app_port=app_port)
        meta = {"version": version}
        definition = {
            "ID": member.id,
            "Name": "shop",
            "Address": HOST,
            "Port": app_port,
            "Meta": meta,
            "Connect": {"SidecarService": {"Port": member.public_port, "Meta": meta, "Proxy": {}}},
        }
        credential = json.dumps(self.mesh.registry.register(definition))
        Credential.from_json(credential).write(member.credential_path)
        self.mesh.start_sidecar(member)
        return member

    def write(self, kind: str, **entry: object) -> None:
        self.mesh.registry._ask("PUT", "config", {"Kind": kind, "Name": "shop", **entry})

    def split(self, weights: tuple[float, ...], **more: object) -> None:
        sides = zip(weights, VERSIONS, strict=False)
        self.write("service-splitter", Splits=[{"Weight": w, "ServiceSubset": v} for w, v in sides], **more)

    def served(self) -> list[int]:
        return [app.ask()["requests"] for app in self.apps]

    def call(self, count: int, *flags: str) -> list[int]:
        """Which version served how many of `count` calls. All must have succeeded."""
        before = self.served()
        command = [find("h2load") or "", "-n", str(count), *flags, "-H", "te: trailers"]
        command += ["-H", "content-type: application/grpc", "-d", self.body]
        command.append(f"http://{self.caller.to('shop')}/shop.v1.Shop/Buy")
        said = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout
        assert f"{count} succeeded, 0 failed, 0 errored" in said, said
        return [now - then for now, then in zip(self.served(), before, strict=True)]

    def sides_of(self, user: str, count: int) -> set[int]:
        """Who served `count` calls of this user."""
        served = self.call(count, "-c2", "-m4", "-H", f"x-user: {user}")
        return {side for side, count in enumerate(served) if count}

    body = ""


@pytest.fixture(scope="module")
def field(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Field]:
    folder = tmp_path_factory.mktemp("splits")
    mesh = DevMesh(folder)
    try:
        with ExitStack() as stack:
            found = Field(mesh, stack, folder)
            (folder / "body").write_bytes(b"\0\0\0\0\x04four")
            found.body = str(folder / "body")
            yield found
    finally:
        ended = mesh.close()
    assert ended == []


def test_traffic_split_matches_weights_over_100000_requests(field: Field) -> None:
    field.split(WEIGHTS)
    eventually(lambda: all(field.call(20_000, "-c10", "-m10")), "the sidecar splits")
    # One of 120 runs of a right split is outside: such a run is done once more, and two never come.
    assert any(_as_said(field.call(REQUESTS, "-c10", "-m10")) for _ in range(2))


def _as_said(served: list[int]) -> bool:
    assert sum(served) == REQUESTS
    fine = True
    for count, percent in zip(served, WEIGHTS, strict=True):
        share = percent / 100
        sigma = math.sqrt(REQUESTS * share * (1 - share))
        print(f"{percent} %: {count}, {(count - REQUESTS * share) / sigma:+.2f} sigma")
        fine = fine and abs(count - REQUESTS * share) <= SIGMAS * sigma
    return fine


@pytest.mark.long
def test_sticky_split_keeps_each_user_on_one_subset(field: Field) -> None:
    halves, sticky = (50.0, 50.0), [{"Field": "header", "FieldValue": "x-user"}]
    field.split(halves, Sticky=sticky)
    eventually(lambda: len(field.sides_of("first", 64)) == 1, "the sidecar splits by user")
    homes = [field.sides_of(str(user), OF_EACH) for user in range(USERS)]
    assert all(len(home) == 1 for home in homes)
    on_first = sum(home == {0} for home in homes)
    print(f"{on_first} of {USERS} users on the first side")
    # The hashes of these names are always the same: this holds or it does not.
    assert abs(on_first - USERS / 2) <= SIGMAS * math.sqrt(USERS / 4)
    # One side grows: who is there stays, others come.
    field.split((60.0, 40.0), Sticky=sticky)
    others = [str(user) for user, home in enumerate(homes) if home == {1}]
    eventually(lambda: any(field.sides_of(user, 4) == {0} for user in others), "the side has grown")
    grown = [field.sides_of(str(user), 20) for user in range(USERS)]
    assert all(now == {0} for home, now in zip(homes, grown, strict=True) if home == {0})
    assert on_first < sum(now == {0} for now in grown) < USERS
