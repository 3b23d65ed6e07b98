"""Default deny with learned methods, on five services in Go, and with grpcurl and grpc-health-probe."""

import json
import subprocess
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from tests.support.plugins.own_network import outside
from tests.support.processes import free_port, wait_for_port
from tests.support.real_processes.dev_mesh import HOST
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft_cli.program import run

pytestmark = [pytest.mark.long, pytest.mark.peer("go")]

SERVICES = {  # each method, with the calls that it makes
    "Front": {"Browse": ["Catalog/List", "Cart/Get"], "Buy": ["Checkout/Place"]},
    "Checkout": {"Place": ["Cart/Get", "Payment/Charge", "Cart/Empty"]},
    "Cart": {"Get": [], "Empty": []},
    "Catalog": {"List": [], "Delete": []},
    "Payment": {"Charge": [], "Settle": [], "Refund": []},
}
CLIENTS = {"user": ["front"], "nightly": ["payment"], "ops": ["cart", "catalog", "checkout", "payment"]}
REFLECTION = [f"grpc.reflection.{it}.ServerReflection/ServerReflectionInfo" for it in ("v1", "v1alpha")]
NEEDED = {
    ("user", "front"): ["shop.Front/Browse", "shop.Front/Buy"],
    ("front", "catalog"): ["shop.Catalog/List"],
    ("front", "cart"): ["shop.Cart/Get"],
    ("front", "checkout"): ["shop.Checkout/Place"],
    ("checkout", "cart"): ["shop.Cart/Empty", "shop.Cart/Get"],
    ("checkout", "payment"): ["shop.Payment/Charge"],
    ("nightly", "payment"): ["shop.Payment/Settle"],
    ("ops", "cart"): [*REFLECTION, "shop.Cart/Get"],
    ("ops", "catalog"): [*REFLECTION, "shop.Catalog/List"],
    ("ops", "checkout"): ["grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"],
}


def service_of(method):
    return method.partition("/")[0].lower()


class Shop:
    """catalog has only the old version of reflection, and the sidecar of cart has workers."""

    def __init__(self, mesh, programs, capsys):
        self.mesh, self._programs, self._capsys = mesh, programs, capsys
        self.weft("intention audit")
        self.members = {name.lower(): self._start(name, methods) for name, methods in SERVICES.items()}
        self.members |= {
            name: mesh.add(name, upstreams=it, app_port=free_port()) for name, it in CLIENTS.items()
        }
        mesh.wait(*self.members.values())

    def _start(self, name, methods):
        upstreams = sorted({service_of(it) for calls in methods.values() for it in calls})
        member = self.mesh.add(name.lower(), upstreams=upstreams, app_port=free_port(), sidecar=False)
        words = [f"-listen={HOST}:{member.app_port}", f"-service={name}", f"-v1alpha={name == 'Catalog'}"]
        for method, calls in methods.items():
            words.append(",".join([method, *(f"{member.to(service_of(it))}/shop.{it}" for it in calls)]))
        member.app = self.mesh.processes.start(member.id, [str(self._programs / "grpc-shop"), *words])
        wait_for_port(member.app, member.app_port)
        self.mesh.start_sidecar(member, *(["--workers=2"] if name == "Cart" else []))
        return member

    def weft(self, line, code=0):
        result = run([*line.split(), "--http-addr", self.mesh.registry.http])
        said = "".join(self._capsys.readouterr())
        assert result == code, said
        return said

    def learned(self):
        rows = json.loads(self.weft("intention learn --methods --format json"))["Methods"]
        return {(it["Source"], it["Destination"]): it["Methods"] or it["Obstacle"] for it in rows}

    def call(self, caller, method):
        with grpc.insecure_channel(self.members[caller].to(service_of(method))) as channel:
            try:
                channel.unary_unary(f"/shop.{method}")(b"", timeout=60)
            except grpc.RpcError as error:
                return f"{error.code().name}: {error.details()}"
        return "OK"

    def grpcurl(self, method):
        return self._run(
            "grpcurl", "-plaintext", self.members["ops"].to(service_of(method)), f"shop.{method}"
        )

    def probe(self, service):
        address = self.members["ops"].to(service)
        return self._run("grpc-health-probe", f"-addr={address}", "-connect-timeout=30s", "-rpc-timeout=30s")

    def _run(self, program, *words):
        command = [self._programs / program, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        return done.stderr if done.returncode else "OK"

    def operate(self):
        return {self.grpcurl("Cart/Get"), self.grpcurl("Catalog/List"), self.probe("checkout")}

    @contextmanager
    def customers(self):
        results, done = Counter(), threading.Event()

        def shop():
            while not done.wait(0.02):
                results.update(self.call("user", it) for it in ("Front/Browse", "Front/Buy"))

        (thread := threading.Thread(target=shop)).start()
        try:
            yield results
        finally:
            done.set()
            thread.join()


@pytest.fixture
def shop(mesh, capsys, tmp_path, monkeypatch):
    build = [PROJECT / "tests/interop/build-grpc-shop"]
    with outside():
        built = subprocess.run(build, capture_output=True, text=True, timeout=900, check=False)
    assert built.returncode == 0, built.stderr
    running = Shop(mesh, Path(built.stdout.strip()), capsys)
    monkeypatch.chdir(tmp_path)
    return running


def test_default_deny_with_learned_methods_refuses_only_unseen_calls(shop):
    assert shop.call("nightly", "Payment/Settle") == "OK"
    eventually(lambda: shop.learned().get(("nightly", "payment")) == NEEDED["nightly", "payment"], "recorded")
    shop.mesh.kill(shop.mesh.dev)
    shop.mesh.start_registry()
    shop.mesh.wait(*shop.members.values())

    with shop.customers() as results:
        eventually(lambda: shop.operate() == {"OK"} and shop.learned() == NEEDED, "all methods are recorded")
        learned = shop.weft("intention learn mesh --methods")
        applied = shop.weft("apply mesh --strict --watch 15s")
        assert "Warnings" not in applied and "matches shop.Payment/Settle (nightly)" in applied

        assert shop.operate() == {"OK"}
        assert shop.probe("cart") == shop.call("nightly", "Payment/Settle") == "OK"
        for refused in shop.grpcurl("Catalog/Delete"), shop.grpcurl("Payment/Refund"), shop.probe("payment"):
            assert "PermissionDenied" in refused
        denial = shop.call("front", "Cart/Empty")
        assert denial.startswith("PERMISSION_DENIED") and "intention front => cart" in denial
        check_misspelt_rules(shop)
    assert results.keys() == {"OK"}
    print(learned, applied, denial, dict(results), sep="\n")


def check_misspelt_rules(shop):
    nearest = "Cart/Empty matches no gRPC method that was seen; the nearest is shop.Cart/Empty"
    file = Path("mesh/service-intentions/cart.hcl")
    deny = '{ Action = "deny", GRPC = { Service = "Cart", Method = "Empty" } },'
    file.write_text(file.read_text().replace("Permissions = [", f"Permissions = [{deny}", 1))
    refusal = shop.weft("apply mesh --strict", code=1)
    assert nearest in refusal and "--accept unmatched" in refusal

    assert nearest in shop.weft("chaos start cart --name wrong --abort UNAVAILABLE --grpc Cart/Empty")
    shop.weft("chaos start cart --name right --delay 1ms --grpc shop.Cart/Empty")
    eventually(lambda: "Sidecars have reported" in shop.weft("chaos status right"), "a delay is injected")
    for line in "chaos status wrong", "chaos list":
        assert f"It has injected nothing: {nearest}" in shop.weft(line)
