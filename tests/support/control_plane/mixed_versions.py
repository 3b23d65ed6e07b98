"""A registry in this process that writes as it does during an upgrade."""

from registry.catalog.tables.cluster_version import PREVIOUS_VERSION
from registry.catalog.upgrade_gate import fit_to_servers
from registry.replica.driver import Driver


def beside_previous_release(monkeypatch):
    """Call it before the registry starts, and the cluster keeps the previous release's version."""

    def fit(driver, command):
        return fit_to_servers(command, driver._machine.state, {"old": PREVIOUS_VERSION})

    monkeypatch.setattr(Driver, "fit_to_servers", fit)
