"""The two registries of a migration, on loopback. Both check tokens and deny calls by default.

A second `weft dev` stands in for Consul, and this module's program for its proxies. WEFT_TEST_CONSUL names a
real `consul` to run instead, with its built-in proxy. WEFT_TEST_CONSUL_ENVOY names an Envoy for it.
"""

import json
import os
import sys
import uuid
from contextlib import suppress
from pathlib import Path

from tests.support.processes import free_port, wait_for_port
from tests.support.protocols.text_encodings import saved
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft_cli.client.api_options import from_environment

REAL = os.environ.get("WEFT_TEST_CONSUL")
ENVOY = os.environ.get("WEFT_TEST_CONSUL_ENVOY")


class Side:
    def __init__(self, processes, folder, name):
        secret, self._grpc, self.dns = str(uuid.uuid4()), free_port(), free_port()
        self._processes, self._folder, self._is_real = processes, folder, bool(REAL) and name == "consul"
        self.token_file, port = saved(folder / f"{name}.token", secret), free_port()
        self.address = f"127.0.0.1:{port}"
        self.api = ApiClient(self.address, secret)
        if self._is_real:
            child = self._start_consul(port, secret)
        else:
            child = processes.start_weft(
                name, "dev", f"--http-port={port}", f"--grpc-port={self._grpc}", f"--dns-port={self.dns}",
                f"--node-name={name}", "--default-intention=deny", "--acl",
                f"--dns-token-file={self.token_file}",
            )  # fmt: skip
            wait_for_port(child, port)
            # Not by a file: Weft deletes the copy of a token from another Weft's --management-token-file.
            self.api.with_token("").call("PUT", "/v1/acl/bootstrap", None, {"BootstrapSecret": secret})
        eventually(self._is_ready, f"{name} is ready", child=child)
        self.is_old = self.api.get("/v1/agent/self")["Config"]["Version"].startswith(("1.7.", "1.8."))

    def _start_consul(self, port, secret):
        ports = {"http": port, "grpc": self._grpc, "dns": self.dns, "serf_wan": -1}
        tokens = dict.fromkeys(("master", "agent", "default"), secret)
        config = {
            "node_name": "consul",
            "disable_update_check": True,
            "ports": ports | {"server": free_port(), "serf_lan": free_port()},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        }
        file = saved(self._folder / "consul.json", json.dumps(config))
        return self._processes.start(
            "consul", [REAL, "agent", "-dev", "-log-level=warn", f"-config-file={file}"]
        )

    def _is_ready(self):
        with suppress(WeftError):
            return self.api.get("/v1/acl/policies") and self.api.get("/v1/connect/ca/roots")["Roots"]

    def put(self, path, body=None):
        return self.api.call("PUT", f"/v1/{path}", None, body)

    def allow(self, service, *callers):
        if not self.is_old:
            sources = [{"Name": it, "Action": "allow"} for it in callers]
            self.put("config", {"Kind": "service-intentions", "Name": service, "Sources": sources})
        for it in callers if self.is_old else ():
            body = {"SourceName": it, "DestinationName": service, "SourceType": "consul", "Action": "allow"}
            self.api.call("POST", "/v1/connect/intentions", None, body)

    @property
    def proxy_command(self):
        if not self._is_real:
            return f"{sys.executable} -m tests.support.other_programs.consul {{id}} {{port}} {self._folder}"
        if not ENVOY:
            return f"{REAL} connect proxy -proxy-id {{id}}"
        return (
            f"{REAL} connect envoy -proxy-id {{id}} -admin-bind 127.0.0.1:{{port}} -envoy-binary {ENVOY} "
            f"-grpc-addr 127.0.0.1:{self._grpc} -ignore-envoy-compatibility -- -l error"
        )

    def start_proxy(self, proxy):
        told = f"WEFT_HTTP_ADDR={self.address}", f"CONSUL_HTTP_ADDR={self.address}"
        command = self.proxy_command.format(id=proxy, port=free_port()).split()
        return self._processes.start(
            proxy, ["/usr/bin/env", *told, f"CONSUL_HTTP_TOKEN={self.api.token}", *command]
        )


def flags(consul, weft):
    return [
        *(f"--consul-addr={consul.address}", f"--consul-token-file={consul.token_file}"),
        *(f"--http-addr={weft.address}", f"--token-file={weft.token_file}"),
    ]


def _run_proxy(proxy, admin_port, folder):
    api = from_environment()
    row = api.get(f"/v1/agent/service/{proxy}")
    body = {key: row.get(key) for key in ("Kind", "ID", "Service", "Address", "Port", "Meta", "Proxy")}
    answer = api.call("PUT", "/v1/agent/service/register", {"credential": ""}, body)
    credential = saved(Path(folder, f"{admin_port}.credential"), json.dumps(answer))
    options = f"--credential={credential}", f"--admin-address=127.0.0.1:{admin_port}"
    os.execv(sys.executable, [sys.executable, "-m", "weft", "sidecar", *options])


if __name__ == "__main__":
    _run_proxy(*sys.argv[1:])
