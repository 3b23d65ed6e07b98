"""A good release, a bad one and a hotfix on booted hosts under load, as docs/guides/canaries.md says."""

import http.client
import json
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from tests.e2e.test_unit_table import todays_tree
from tests.proving import image
from tests.proving.booted_mesh import BootedMesh
from tests.support.machines.hosts import lan

pytestmark = [pytest.mark.long, pytest.mark.peer("systemd-nspawn")]

BAD = "1.5.0"
TO_ORDERS = 9100
STEP_S = 300
CALLS_PER_S = 40
ORDERS = f"""
import http.server, pathlib
version = pathlib.Path("/srv/version").read_bytes()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(500 if version == b"{BAD}" else 200)
        self.send_header("Content-Length", len(version))
        self.end_headers()
        self.wfile.write(version)
    def log_message(*_):
        pass
http.server.ThreadingHTTPServer(("127.0.0.1", 9001), Handler).serve_forever()
"""
UNIT = "[Service]\nExecStart=/usr/bin/python3 /srv/orders.py\n[Install]\nWantedBy=multi-user.target\n"
RESOLVER = {"Kind": "service-resolver", "Name": "orders", "RequestTimeout": "20s"}
QUICK = "--steps 25,100 --interval 5s --min-requests 30 --patience 4m --max-p99 10s"


@contextmanager
def calling(host):
    """Yields a list that gets the status and the body of each call. The client does not retry."""
    answers = []
    has_ended = threading.Event()

    def call():
        with closing(http.client.HTTPConnection("orders")) as connection:
            try:
                connection.sock = host.connect(TO_ORDERS, 30)
                connection.request("POST", "/")
                with connection.getresponse() as response:
                    return response.status, response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                return 0, repr(error)

    def keep_calling():
        while not has_ended.wait(1 / CALLS_PER_S):
            answers.append(call())

    sender = threading.Thread(target=keep_calling)
    sender.start()
    try:
        yield answers
    finally:
        has_ended.set()
        sender.join()


def deploy(host, version):
    host.run(f"weft enable orders --version {version}", timeout_s=STEP_S)
    host.write("/srv/version", version)
    host.run("systemctl restart orders && weft unit await-service orders", timeout_s=STEP_S)


def entries(mesh):
    kinds = ("service-router", "service-splitter", "service-resolver", "service-defaults")
    return [json.loads(mesh.get(f"/v1/config/{kind}")) for kind in kinds]


def set_up(mesh):
    mesh.form()
    mesh.weft("ca set-config --leaf-ttl 72h")
    mesh.weft("intention create web orders")
    mesh.put("/v1/config", RESOLVER)
    for vm in mesh.vms:
        vm.write("/srv/orders.py", ORDERS)
        vm.write("/srv/version", "1.4.1")
        vm.write("/etc/systemd/system/orders.service", UNIT, 0o644)
        flags = "--port 9001 --unit orders --meta version=1.4.1 --token-file team.token"
        vm.run(f"weft enable orders {flags} && systemctl enable --now orders", timeout_s=STEP_S)
        vm.run("weft unit await-service orders", timeout_s=STEP_S)
    mesh.servers[0].run(
        f"weft enable web --upstream orders={TO_ORDERS} --token-file team.token", timeout_s=STEP_S
    )


def test_only_calls_of_the_bad_versions_share_fail_and_no_entry_changes():
    with image.folder() as folder, lan(folder) as network:
        mesh = BootedMesh(network, todays_tree(), servers=1)
        set_up(mesh)
        first, second = mesh.vms
        before = entries(mesh)

        def canary(version):
            mesh.weft(f"canary start orders --version {version} {QUICK}")
            deploy(first, version)
            watch = "WEFT_HTTP_TOKEN_FILE=management.token weft canary status orders --watch"
            return second.run(f"{watch} 2>&1; echo exit $?", timeout_s=STEP_S)

        with calling(mesh.servers[0]) as answers:

            def versions_now():
                time.sleep(2)
                begun = len(answers)
                mesh.until(lambda: len(answers) > begun + 60, "further calls end")
                return {body for _, body in answers[begun:]}

            assert versions_now() == {"1.4.1"}
            assert (said := canary("1.4.2")).strip().endswith("exit 0"), said
            assert versions_now() == {"1.4.2"}
            deploy(second, "1.4.2")

            assert "rolled-back" in (said := canary(BAD)) and said.strip().endswith("exit 1"), said
            assert versions_now() == {"1.4.2"}

            for vm in first, second:
                deploy(vm, "1.5.1")
            assert versions_now() == {"1.5.1"}

        print(f"\n{Counter(answers)}")
        assert {answer for answer in answers if answer[0] != 200} == {(500, BAD)}
        with_bad = [at for at, (_, body) in enumerate(answers) if body == BAD]
        assert len(with_bad) < 0.5 * (with_bad[-1] - with_bad[0]) + 5
        assert entries(mesh) == before
        chain = json.loads(mesh.get("/v1/discovery-chain/orders"))["Chain"]
        assert [target["ServiceSubset"] for target in chain["Targets"].values()] == [""]
