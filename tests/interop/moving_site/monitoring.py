"""The site's Prometheus. It finds instances through Consul's API, and those in the mesh by its targets."""

import json

from tests.interop.moving_site.clusters import API_PORT, KEYS
from tests.interop.moving_site.load import get
from tests.interop.moving_site.programs import PORTS, Program
from tests.support.plugins import external_programs
from tests.support.waiting import eventually

PORT = 9095
INTERVAL = "10s"  # also the time-out of a scrape and of a look-up
READ = '"" { policy = "read" }'
RULES = f'peering = "read" agent_prefix {READ} node_prefix {READ} service_prefix {READ}'


class Prometheus:
    """Each program has one metric, `shop_info`, whose label `name` says which program has answered."""

    def __init__(self, cluster, host):
        self._host = host
        cluster.weft(f"acl policy create metrics --rules '{RULES}'")
        token = json.loads(cluster.weft("acl token create --policy metrics --format json"))["SecretID"]
        host.write("/root/ca.pem", cluster.server.run(f"cat {KEYS}/ca.pem"))
        authorization = {"type": "Bearer", "credentials": token}
        access = {"authorization": authorization, "tls_config": {"ca_file": "ca.pem"}}
        url = f"https://{cluster.server.address}:8501/v1/mesh/scrape-targets"
        of_applications = {"source_labels": ["job"], "regex": "weft-.*", "action": "drop"}
        self._of_mesh = {
            "job_name": "weft",
            "http_sd_configs": [{"url": url, "refresh_interval": INTERVAL, **access}],
            "relabel_configs": [of_applications],
            **access,
        }
        catalog = {"server": f"127.0.0.1:{API_PORT}", "token": token, "refresh_interval": INTERVAL}
        of_catalog = {"job_name": "consul", "consul_sd_configs": [catalog | {"services": [*PORTS]}]}
        self._configure(of_catalog, self._of_mesh)
        program = external_programs.require("upstream-prometheus")
        self._program = Program(host, "prometheus", [program, f"--web.listen-address=127.0.0.1:{PORT}"])

    def _configure(self, *jobs):
        settings = {"global": {"scrape_interval": INTERVAL}, "scrape_configs": jobs}
        self._host.write("/root/prometheus.yml", json.dumps(settings))

    def scrape_only_the_mesh(self):
        self._configure(self._of_mesh)
        self._program.signal("HUP")

    def series(self):
        """Returns the label `instance` and the program's name of each series that it has ever had."""
        status, body = get(self._host, PORT, "/api/v1/series?match[]=shop_info")
        found = json.loads(body)["data"] if status == 200 else []
        return {(labels["instance"], labels["name"]) for labels in found}

    def scrapes(self, instances):
        wanted = {(instance.scraped_as[-1], instance.name) for instance in instances}
        eventually(lambda: wanted <= self.series(), f"Prometheus has {wanted}", child=self._program.process)

    def foreign_series(self, instances):
        """Returns those in which a program has answered for another one's instance."""
        own = {(label, instance.name) for instance in instances for label in instance.scraped_as}
        return self.series() - own
