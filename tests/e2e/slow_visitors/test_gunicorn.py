"""Django on two sync workers of gunicorn, behind Weft and behind nginx. `-s` prints the figures."""

import json
import resource
import socket
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import pytest

from sidecar.h2.outbox import BUFFERED_BYTES_MAX
from tests.support.data_plane.ingress import gateway, listener, route, rule
from tests.support.forking import STARTED
from tests.support.plugins.external_programs import missing, require
from tests.support.processes import Child, family, free_port, wait_for_port
from tests.support.real_processes.dev_mesh import DevMesh
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("gunicorn"), pytest.mark.peer("nginx")]
MIB = 1 << 20
FILE_MIB, DOWNLOAD_MIB, UPLOADS = 256, 48, 1000
HELD_S = 5  # a visitor who waits this long is held up: the slow ones do not move meanwhile
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{ worker_connections 4096; }}
http {{
    access_log off; client_max_body_size 10m;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{app}; }} }}
}}
"""


class Front(NamedTuple):
    process: Child
    port: int

    def connect(self, timeout_s=60):
        return closing(HTTPConnection("127.0.0.1", self.port, timeout=timeout_s))

    def ask(self, body=None):
        """The answer's text, which is the length that Django read, or "held"."""
        with self.connect(HELD_S) as conn, suppress(TimeoutError):
            conn.request("GET" if body is None else "POST", "/", body)
            return conn.getresponse().read().decode()
        return "held"

    def visit(self, body=None):
        began = time.monotonic()
        return self.ask(body), round(time.monotonic() - began, 3)

    def begin_upload(self, stack, sent, length):
        conn = stack.enter_context(self.connect())
        conn.request("POST", "/", bytes(sent), {"Content-Length": str(length)})
        return conn

    def rss_bytes(self):
        pages = (int(Path(f"/proc/{it}/statm").read_text().split()[1]) for it in family(self.process.pid))
        return sum(pages) * resource.getpagesize()

    def file_bytes(self):
        """The size of the open files that have no name."""
        size = 0
        for it in (fd for pid in family(self.process.pid) for fd in Path(f"/proc/{pid}/fd").iterdir()):
            with suppress(FileNotFoundError):
                size += it.stat().st_size if it.readlink().name.endswith("(deleted)") else 0
        return size


@pytest.fixture(scope="module")
def fronts(tmp_path_factory):
    if subprocess.run(["/usr/bin/python3", "-c", "import django"], capture_output=True).returncode:
        missing("Django is not installed: apt-get install python3-django")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    folder = tmp_path_factory.mktemp("slow")
    with closing(DevMesh(folder, "--default-intention", "allow")) as mesh:
        ports = {it: free_port() for it in ("weft", "weft, streaming", "nginx")}
        apps = {it: free_port() for it in ("buffered", "streamed", "nginx")}
        for name, port in apps.items():
            line = f"-w2 -t300 -b127.0.0.1:{port} --chdir={Path(__file__).parent} django_site"
            command = ["/usr/bin/python3", "-B", require("gunicorn"), *line.split()]
            wait_for_port(mesh.processes.start(f"gunicorn-{name}", command), port)
        (folder / "nginx.conf").write_text(NGINX.format(port=ports["nginx"], app=apps.pop("nginx")))
        nginx = mesh.processes.start(
            "nginx", [require("nginx"), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        )
        http = f"127.0.0.1:{mesh.registry_ports[0]}"
        listeners = (listener(port, Name=name) for name, port in zip(apps, ports.values(), strict=False))
        entries = [gateway(*listeners, MaxTempFileMB=FILE_MIB)]
        for name, port in apps.items():
            mesh.add(name, app_port=port)
            filters = {"Buffering": True, "MaxRequestBytes": 10 * MIB} if name == "buffered" else {}
            parents = [{"Name": "edge", "SectionName": name}]
            entries += [
                {"Kind": "service-defaults", "Name": name, "Protocol": "http"},
                route(rule("/", name, **filters), Name=name, Parents=parents),
            ]
        for entry in entries:
            with closing(HTTPConnection(http)) as conn:
                conn.request("PUT", "/v1/config", json.dumps(entry))
                assert conn.getresponse().status == 200
        flags = "--api", "--service=edge", "--bind=127.0.0.1", f"--http-addr={http}", "--drain-timeout=0"
        weft = mesh.processes.start("gateway", [*STARTED, "gateway", "ingress", "--workers=1", *flags])
        found = {name: Front(nginx if name == "nginx" else weft, port) for name, port in ports.items()}
        for it in found.values():
            wait_for_port(it.process, it.port)
            eventually(lambda it=it: it.ask() == "0", "Django answers", child=it.process)
        yield found
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def compared(title, fronts, scene):
    found = {name: scene(it) for name, it in fronts.items()}
    print(f"\n{title}: {found}")
    return [it[0] for it in found.values()]


def test_slow_uploads_do_not_block_other_clients(fronts):
    def scene(front):
        with ExitStack() as stack:
            slow = [front.begin_upload(stack, MIB, 2 * MIB) for _ in range(2)]
            time.sleep(1)
            visit = front.visit()
            for it in slow:
                it.send(bytes(MIB))
            assert [it.getresponse().read() for it in slow] == [b"%d" % (2 * MIB)] * 2
        return visit

    assert compared("slow uploads", fronts, scene) == ["0", "held", "0"]


def test_django_reads_a_chunked_post(fronts):
    assert compared("chunked POST", fronts, lambda it: it.visit(iter([b"abc", b"de"]))) == ["5", "0", "5"]


def test_slow_downloads_do_not_block_other_clients(fronts):
    def scene(front):
        with ExitStack() as stack:
            slow = [stack.enter_context(front.connect()) for _ in range(2)]
            for it in slow:
                it.connect()
                it.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
                it.request("GET", f"/{DOWNLOAD_MIB}")
            responses = [stack.enter_context(it.getresponse()) for it in slow]
            read_ahead = -1
            while read_ahead < (read_ahead := front.file_bytes()):  # until the proxy takes no more
                time.sleep(3)
            visit = *front.visit(), f"{read_ahead // MIB} MiB on disk"
            for it in responses:
                assert all(it.read(MIB) == bytes([at]) * MIB for at in range(DOWNLOAD_MIB)) and not it.read()
        return visit

    assert compared("slow downloads", fronts, scene) == ["0", "held", "0"]


def test_oversized_request_body_gets_413(fronts):
    for name in "weft", "nginx":
        for body in bytes(30 * MIB), iter([bytes(MIB)] * 30):
            with fronts[name].connect() as conn:
                conn.request("POST", "/", body)
                assert conn.getresponse().status == 413, name


def test_thousand_slow_uploads_stay_within_memory_and_disk_buffer_limits(fronts):
    """Together they send twice as much as Weft's file takes. nginx has no such budget."""
    for name in "nginx", "weft":
        front, file_bytes = fronts[name], 0
        before = peak = front.rss_bytes()
        with ExitStack() as stack:
            for at in range(UPLOADS):
                front.begin_upload(stack, MIB // 2 + at, MIB)
                if at % 50 == 49:
                    assert front.ask(b"small") == "5"
                    peak = max(peak, front.rss_bytes())
                    file_bytes = max(file_bytes, front.file_bytes())
            visits = [front.visit(it) for it in (None, b"small", bytes(4 * MIB))]
        print(
            f"\n{name}: memory {before // MIB} -> {peak // MIB} MiB, files {file_bytes // MIB} MiB, {visits}"
        )
        assert [it[0] for it in visits] == ["0", "5", str(4 * MIB)]
        eventually(lambda front=front: front.file_bytes() < MIB, "the files are gone")
    assert FILE_MIB * MIB // 2 < file_bytes <= FILE_MIB * MIB
    assert peak - before < BUFFERED_BYTES_MAX
