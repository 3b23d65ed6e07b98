"""The Debian package of the standalone build.

dpkg deletes a version's files at an upgrade, while its processes still import from them. So the package holds
the program in /usr/lib/weft, and `debian/postinst` copies that to the version's own directory.
"""

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from .processors import NATIVE, Processor
from .standalone import GLIBC
from .version import PROJECT

TEMPLATES = Path(__file__).with_name("debian")
COMPLETIONS = {
    "bash": "bash-completion/completions/weft",
    "zsh": "zsh/vendor-completions/_weft",
    "fish": "fish/vendor_completions.d/weft.fish",
}


def lack() -> str:
    """Returns why this machine cannot build the package, or "" if it can."""
    return "" if shutil.which("dpkg-deb") else "the Debian package needs dpkg-deb: build it on Debian"


def build(wheel: Path, home: Path, processor: Processor = NATIVE) -> Path:
    """Writes a package of the standalone build `home` beside the wheel."""
    version = wheel.name.split("-")[1]
    debian_version = version.replace(".dev", "~dev")  # a tilde sorts before the release
    values = {
        "VERSION": f"{version}+standalone",
        "DEBIAN_VERSION": f"{debian_version}+standalone",
        "ARCHITECTURE": processor.debian,
        "DEPENDS": "libc6 (>= {}.{}), nftables".format(*GLIBC),
    }
    package = wheel.with_name(f"weft-standalone_{debian_version}_{processor.debian}.deb")
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        shutil.copytree(home, root / "usr/lib/weft", symlinks=True)
        python = root / "usr/lib/weft/bin/python" if processor.is_native else Path(sys.executable)
        _add_shared_files(root / "usr", python)
        _add_control_files(root, values)
        subprocess.run(["chmod", "-R", "u=rwX,go=rX", root], check=True)
        compression = ["-Zgzip", "-z6"]  # Debian 11 lacks zstd
        subprocess.check_output(["dpkg-deb", "--root-owner-group", *compression, "--build", root, package])
    return package


def _add_shared_files(usr: Path, python: Path) -> None:
    def weft(*words: str | Path) -> bytes:
        return subprocess.check_output([python, "-I", "-m", "weft", *words])

    weft("assets", "units", usr / "lib/systemd/system")
    for kind in ("monitoring", "examples"):
        weft("assets", kind, usr / "share/weft" / kind)
    for shell, name in COMPLETIONS.items():
        _write(usr / "share" / name, weft("completion", shell))
    libraries = (
        b"The libraries' licences are below /usr/lib/weft, in `licenses` and `*.dist-info`. Weft's follows.\n"
    )
    _write(usr / "share/doc/weft/copyright", libraries + (PROJECT / "LICENSE").read_bytes())
    (usr / "bin").mkdir()
    (usr / "bin/weft").symlink_to("/opt/weft/bin/weft")


def _add_control_files(root: Path, values: dict[str, str]) -> None:
    files = sorted(path for path in root.rglob("*") if path.is_file() and not path.is_symlink())
    sums = (f"{hashlib.md5(file.read_bytes()).hexdigest()}  {file.relative_to(root)}\n" for file in files)
    _write(root / "DEBIAN/md5sums", "".join(sums).encode())
    size = {"KIB": str(sum(map(os.path.getsize, files)) // 1024)}
    for name in ("control", "postinst", "prerm", "postrm"):
        _fill(name, root / "DEBIAN", values | size)


def _fill(template: str, folder: Path, values: dict[str, str]) -> None:
    text = (TEMPLATES / template).read_text()
    for name, value in values.items():
        text = text.replace(f"@{name}@", value)
    _write(folder / template, text.encode())
    (folder / template).chmod(0o755 if text.startswith("#!") else 0o644)


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
