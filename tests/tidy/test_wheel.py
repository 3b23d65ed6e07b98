"""What is installed: the top-level packages, and nothing that belongs to the repository only."""

import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from tests.support.sources import PROJECT, ROOTS, sources
from weft_cli.program import run

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[zipfile.ZipFile]:
    (path,) = WheelBuilder(str(PROJECT)).build(directory=str(tmp_path_factory.mktemp("wheel")))
    with zipfile.ZipFile(path) as archive:
        yield archive


def version_of(wheel):
    return Path(wheel.filename).name.split("-")[1]


def files_below(folder):
    return {it.relative_to(folder): it.read_bytes() for it in folder.rglob("*") if it.is_file()}


def test_installed_wheel_reports_its_version_and_has_same_assets_as_source_tree(wheel, tmp_path):
    wheel.extractall(tmp_path / "installed")

    def weft(*words):
        return subprocess.check_output(
            [sys.executable, "-m", "weft", *words], cwd=tmp_path / "installed", text=True
        )

    assert weft("--version") == f"weft {version_of(wheel)}\n"
    for kind in ("monitoring", "examples", "units"):
        weft("assets", kind, tmp_path / "wheel" / kind)
        assert run(["assets", kind, str(tmp_path / "checkout" / kind)]) == 0
    assert files_below(tmp_path / "wheel") == files_below(tmp_path / "checkout")
    assert files_below(tmp_path / "wheel") == files_below(tmp_path / "installed/weft/assets")


def test_wheel_contains_only_expected_top_level_packages(wheel: zipfile.ZipFile) -> None:
    top = {name.split("/")[0] for name in wheel.namelist()}
    assert top == {*ROOTS, f"weft-{version_of(wheel)}.dist-info"}


def test_wheel_contains_every_module_and_generated_code(wheel: zipfile.ZipFile) -> None:
    names = set(wheel.namelist())
    assert {str(source.path) for source in sources()} <= names
    assert "weft/pb/mesh/v1/mesh_pb2.py" in names
    assert {f"{root}/py.typed" for root in ROOTS} <= names


def test_wheel_contains_web_ui(wheel: zipfile.ZipFile) -> None:
    files = {str(it.relative_to(PROJECT)) for it in (PROJECT / "registry/ui/static").rglob("*.*")}
    assert {"registry/ui/static/index.html", *files} <= set(wheel.namelist())


def test_wheel_contains_license_and_entry_point(wheel: zipfile.ZipFile) -> None:
    info = f"weft-{version_of(wheel)}.dist-info"
    assert b"Apache License" in wheel.read(f"{info}/licenses/LICENSE")
    assert b"weft = weft.__main__:main" in wheel.read(f"{info}/entry_points.txt")


def test_sdist_contains_proto_files(tmp_path: Path) -> None:
    (path,) = SdistBuilder(str(PROJECT)).build(directory=str(tmp_path))
    with tarfile.open(path) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {"proto/weft/mesh/v1/mesh.proto", "LICENSE", "README.md"} <= names
    assert not any(name.startswith(("tests/", "bench/")) for name in names)
