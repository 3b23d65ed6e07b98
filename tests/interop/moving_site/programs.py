"""The site's programs, outside the mesh and inside. Only their bound address and that of Consul differ."""

import json
import shlex
from pathlib import Path

from tests.interop.moving_site.clusters import API_PORT
from tests.support.plugins import external_programs
from tests.support.waiting import eventually

START_S = 300  # a JVM on busy cores
PORTS = {"web": 8080, "orders": 9001, "db": 5432}
GRPC_PORTS = {"web": 9091, "orders": 9090}
VIEW_PORTS = {"web": 8701, "orders": 8702, "db": 8703, "traefik": 8704}
JOB_USER = 2001
JOB_LOG = "/srv/job.log"
TRAEFIK_TAGS = "traefik.enable=true,traefik.http.routers.web.rule=Host(`shop.example`)"
HERE = Path(__file__).parent


class Program:
    """A command on a machine. In the mesh, it runs under `weft run` with `run_flags`."""

    def __init__(self, host, service, command, run_flags=None):
        self.host = host
        self.service = service
        if run_flags is not None:
            run = ["weft", "run", "--service", service, "--token-file", f"{service}.token"]
            command = [*run, *run_flags, "--", *command]
        self._pid_file = f"{service}-{'plain' if run_flags is None else 'meshed'}.pid"
        self.process = host.start(f"echo $$ > {self._pid_file}; exec {shlex.join(command)}")

    def signal(self, name):
        self.host.run(f"kill -{name} $(< {self._pid_file})")


def stop(*programs):
    for program in programs:
        program.signal("TERM")
    for program in programs:
        program.process.wait(START_S)


class Instance(Program):
    """An instance of web, orders or db. `role` is a database's."""

    def __init__(self, cluster, host, service, generation, *, role="", is_meshed):
        self.name = f"{service} {host.name} {generation}"
        self.id = f"{service}-{PORTS[service]}"
        self.role = role
        self.scraped_as = [f"{host.address}:{PORTS[service]}"]  # its labels `instance` in Prometheus
        if is_meshed:
            self.scraped_as.append(f"dc1/{host.name}/{self.id}")
        self._cluster = cluster
        bind = "127.0.0.1" if is_meshed else "0.0.0.0"
        api_port = VIEW_PORTS[service] if is_meshed else API_PORT
        command = ["env", f"CONSUL_HTTP_ADDR=127.0.0.1:{api_port}", f"CONSUL_HTTP_TOKEN={cluster.token}"]
        if service == "db":
            command += ["python", str(HERE / "db.py"), self.name, role, bind, host.address]
        else:
            command += _spring(service, self.name, bind, api_port, cluster.token)
        super().__init__(host, service, command, _instance_flags(service) if is_meshed else None)

    def passes(self):
        def is_passing():
            rows = self._cluster.read(f"/v1/health/service/{self.service}?passing")
            return any(row["Node"]["Node"] == self.host.name for row in rows)

        eventually(is_passing, f"{self.name} passes", START_S, child=self.process)

    def deregister(self):
        self.host.run(f"weft services deregister {self.id} --token-file team.token")


def _view_flags(service):
    return ["--mesh-discovery", f"--discovery-addr=127.0.0.1:{VIEW_PORTS[service]}"]


def _instance_flags(service):
    ports = [f"--port={PORTS[service]}"]
    if service in GRPC_PORTS:
        ports = [f"--port=http={PORTS[service]}", f"--port=grpc={GRPC_PORTS[service]}"]
    return [*ports, *_view_flags(service), "--metrics-path=/metrics"]


def _spring(service, name, bind, api_port, token):
    discovery = "spring.cloud.consul.discovery"
    settings = {
        "shop.name": name,
        "spring.main.banner-mode": "off",
        "spring.application.name": service,
        "server.address": bind,
        "server.port": PORTS[service],
        "grpc.server.address": bind,
        "grpc.server.port": GRPC_PORTS[service],
        "grpc.client.orders.negotiation-type": "plaintext",
        "spring.cloud.consul.host": "127.0.0.1",
        "spring.cloud.consul.port": api_port,
        "spring.cloud.loadbalancer.cache.ttl": "1s",
        f"{discovery}.acl-token": token,
        f"{discovery}.prefer-ip-address": "true",
        f"{discovery}.health-check-interval": "1s",
        f"{discovery}.query-passing": "true",
        f"{discovery}.server-list-query-tags.db": "primary",
        f"{discovery}.tags": TRAEFIK_TAGS if service == "web" else "v1",
    }
    flags = (f"--{key}={value}" for key, value in settings.items())
    return [external_programs.require("spring-shop"), *flags]


def start_traefik(cluster, host, port, *, is_meshed):
    api_port = VIEW_PORTS["traefik"] if is_meshed else API_PORT
    provider = {
        "exposedByDefault": False,
        "refreshInterval": "1s",
        "endpoint": {"address": f"127.0.0.1:{api_port}", "token": cluster.token},
    }
    settings = {
        "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
        "entryPoints": {"web": {"address": f":{port}"}},
        "providers": {"providersThrottleDuration": "100ms", "consulCatalog": provider},
    }
    host.write(f"/root/traefik-{port}.yml", json.dumps(settings))
    command = [external_programs.require("traefik"), f"--configFile=traefik-{port}.yml"]
    return Program(host, "traefik", command, _view_flags("traefik") if is_meshed else None)


def start_job(host, *, is_meshed):
    """Its user may not read our Python, or this file."""
    host.write("/srv/job.py", (HERE / "job.py").read_text(), 0o644)
    host.run(f"touch {JOB_LOG} && chown {JOB_USER} {JOB_LOG}")
    command = ["sh", "-c", f"exec /usr/bin/python3 -I /srv/job.py >> {JOB_LOG}"]
    if is_meshed:
        return Program(host, "report", command, ["--redirect", "--catch-catalog", f"--user={JOB_USER}"])
    return Program(host, "report", ["setpriv", f"--reuid={JOB_USER}", *command])
