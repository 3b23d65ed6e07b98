"""The standalone build, in a tree that has only glibc, Bash and `readlink`."""

import re
import subprocess

import pytest

from release import standalone
from tests.proving import image
from tests.support.machines import nspawn_container
from tests.support.machines.debian import standalone_home

pytestmark = [pytest.mark.peer("debootstrap")]
SCRIPT = """
weft server --init --bind 127.0.0.1 --data-dir /data --share-dir /mesh --default-intention allow &
until [ -e /mesh/services.token ]; do "$0/python" -Ic 'import time; time.sleep(0.2)'; done
export WEFT_HTTP_ADDR=https://127.0.0.1:8501 WEFT_HTTP_TOKEN_FILE=/mesh/services.token
weft members || echo untrusted
echo "$(</mesh/ca.pem)" > /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem
weft run --service orders --port 9001 --workers 2 --ready-file /ready -- \
  "$0/python" -Im http.server -b 127.0.0.1 9001 &
until [ -e /ready ]; do "$0/python" -Ic 'import time; time.sleep(0.2)'; done
weft run --service web --upstream orders=9002 -- "$0/python" -Ic '
import os, urllib.request
print(urllib.request.urlopen("http://127.0.0.1:9002").status, os.environ["a.b"], os.environ["PYTHONHOME"])'
"""


def test_standalone_build_uses_compiled_code_system_roots_and_app_environment():
    nspawn_container.require()
    with image.folder() as tree:
        programs = ["/bin/bash", "/bin/readlink"]
        files = re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", *programs], text=True))
        files += [
            f"/lib/x86_64-linux-gnu/lib{it}"
            for it in ["m.so.6", "dl.so.2", "rt.so.1", "util.so.1", "pthread.so.0"]
        ]
        subprocess.run(["cp", "--parents", "--dereference", *programs, *set(files), tree], check=True)
        subprocess.run(["cp", "--archive", "--link", standalone_home(), tree / "my weft"], check=True)
        for folder in ("app", "dev", "mesh", "proc", "tmp", "etc/pki/ca-trust/extracted/pem"):
            (tree / folder).mkdir(parents=True)
        subprocess.run(["cp", "--archive", "/dev/null", "/dev/urandom", tree / "dev"], check=True)
        (tree / "bin/weft").symlink_to("/my weft/bin/weft")
        for name in ("weft", "registry", "sidecar", "re"):
            (tree / f"app/{name}.py").write_text("raise SystemExit(9)")
        enter = 'ip link set lo up; mount -t proc proc proc; exec chroot . "$@"'
        private = [
            "timeout",
            "-sKILL",
            "120",
            "unshare",
            "--net",
            "--mount",
            "--pid",
            "--kill-child",
            "bash",
            "-ec",
            enter,
            "-",
        ]
        environment = {"PATH": "/bin:/sbin", "PYTHONPATH": "/app", "PYTHONHOME": "/app", "a.b": "kept"}
        command = [*private, "bash", "-ec", SCRIPT, "/my weft/bin"]
        done = subprocess.run(command, cwd=tree, env=environment, input="", capture_output=True, text=True)
    assert done.stdout.endswith("200 kept /app\n"), done.stderr
    assert "untrusted" in done.stdout
    assert re.findall(r'"hot_path": ?"(\w+)', done.stderr) == ["compiled"]  # the job logs nothing


def test_a_binary_that_needs_a_newer_glibc_fails_the_build():
    nspawn_container.require()
    with pytest.raises(ValueError, match=r"bash needs GLIBC_2\.3\d"):
        standalone.needed_by(image.base_tree() / "bin/bash")
