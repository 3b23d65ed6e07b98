"""A site on Consul's discovery, under load, and the ways to replace its instances."""

from tests.interop.moving_site.clusters import Cluster
from tests.interop.moving_site.load import PAGES, Load, browse
from tests.interop.moving_site.monitoring import Prometheus
from tests.interop.moving_site.programs import JOB_LOG, START_S, Instance, start_job, start_traefik, stop
from tests.support.waiting import eventually

TRAEFIK_PORT = 8000


class Site:
    """Each service has an instance on each of `vms`. Traefik, Prometheus and the job run on `edge`."""

    def __init__(self, machines):
        server = machines.host("s1")
        self.edge = machines.host("edge")
        self.vms = [machines.host("vm1"), machines.host("vm2")]
        self.east = Cluster(server, [self.edge, *self.vms])
        self.started = []
        self.serving = []
        for host, role in zip(self.vms, ("replica", "primary"), strict=True):
            self.start(host, "web", is_meshed=False)
            self.start(host, "orders", is_meshed=False)
            self.start(host, "db", role, is_meshed=False)
        self.prometheus = Prometheus(self.east, self.edge)
        for instance in self.serving:
            instance.passes()
        self.traefik = self.start_traefik(TRAEFIK_PORT, is_meshed=False)
        self.job = start_job(self.edge, is_meshed=False)
        self.load = Load(self.edge, TRAEFIK_PORT, self.edge.path(JOB_LOG))

    def start(self, host, service, role="", *, is_meshed=True):
        earlier = [other for other in self.started if (other.host, other.service) == (host, service)]
        instance = Instance(self.east, host, service, len(earlier) + 1, role=role, is_meshed=is_meshed)
        self.started.append(instance)
        self.serving.append(instance)
        return instance

    def start_traefik(self, port, *, is_meshed):
        traefik = start_traefik(self.east, self.edge, port, is_meshed=is_meshed)

        def serves():
            return all(browse(self.edge, port, page).status == 200 for page in PAGES)

        eventually(serves, "Traefik serves the site", START_S, child=traefik.process)
        return traefik

    def instances(self, services, host=None):
        of_services = [instance for instance in self.serving if instance.service in services]
        return [instance for instance in of_services if host in (None, instance.host)]

    def settles(self):
        """Waits until the calls reach the instances that should serve them."""
        for instance in self.serving:
            instance.passes()
        self.east.change_catalog()
        self.load.reaches({instance.name for instance in self.serving if instance.role != "replica"})

    def move(self, instances):
        """Takes them out of the catalog, and waits for their callers before they restart."""
        for instance in instances:
            instance.deregister()
            self.serving.remove(instance)
        self.settles()
        self._restart(instances)

    def deploy(self, instances):
        """Nobody waits for the callers' caches."""
        for instance in instances:
            self.serving.remove(instance)
        self._restart(instances)

    def _restart(self, instances):
        """A database comes back as a replica."""
        stop(*instances)
        for old in instances:
            self.start(old.host, old.service, "replica" if old.role else "")
        self.settles()
