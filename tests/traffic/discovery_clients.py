"""How discovery clients choose addresses, after their sources.

Each takes a function that reads the API, and the wanted tag or "". It returns the addresses that it may dial,
by the id of their rows.
"""

from urllib.parse import urlsplit

HEALTH = "/v1/health/service/api"
_OF_THE_AGENT = ("lan_ipv4", "wan_ipv4", "lan_ipv6", "wan_ipv6")


def _host(entry):
    return entry["Service"]["Address"] or entry["Node"]["Address"]


def _by_id(entries, port_of=lambda service: service["Port"]):
    return {entry["Service"]["ID"]: (_host(entry), int(port_of(entry["Service"]))) for entry in entries}


def _pairs(service):
    return dict(tag.split("=", 1) for tag in service["Tags"] if "=" in tag)


def _query(tag):
    return f"&tag={tag}" if tag else ""


def _is_critical(entry):
    return any(check["Status"] == "critical" for check in entry["Checks"])


async def spring_cloud(get, tag):
    return _by_id(await get(f"{HEALTH}?passing{_query(tag)}"))


async def grpc_spring(get, tag):
    """Older releases of Spring Cloud make the metadata of the tags."""

    def port_of(service):
        meta = _pairs(service) | (service["Meta"] or {})
        return meta.get("gRPC_port") or meta.get("gRPC.port") or service["Port"]

    return _by_id(await get(f"{HEALTH}?passing{_query(tag)}"), port_of)


async def kratos(get, tag):
    """A client of gRPC. It filters by itself."""
    found = {}
    for service in (entry["Service"] for entry in await get(f"{HEALTH}?passing=1")):
        tagged = service.get("TaggedAddresses", {})
        urls = [urlsplit(at["Address"]) for key, at in tagged.items() if key not in _OF_THE_AGENT]
        url = next((url for url in urls if url.scheme == "grpc"), None)
        if url and (not tag or tag in service["Tags"]):
            found[service["ID"]] = url.hostname, url.port
    return found


async def go_micro(get, tag):
    """It judges the name, the health and the version's tag by itself."""
    named = [
        entry
        for entry in await get(HEALTH)
        if entry["Service"]["Service"] == "api" and not _is_critical(entry)
    ]
    return _by_id(entry for entry in named if not tag or tag in entry["Service"]["Tags"])


async def steeltoe(get, tag):
    return _by_id(await get(f"{HEALTH}?passing=1&stale{_query(tag)}"))


async def node_consul(get, tag):
    """The library returns the rows as they are, so this is a program that reads the catalog's."""
    rows = await get(f"/v1/catalog/service/api?stale{_query(tag)}")
    return {row["ServiceID"]: (row["ServiceAddress"] or row["Address"], row["ServicePort"]) for row in rows}


async def traefik(get, tag):
    def port_of(service):
        ports = (value for key, value in _pairs(service).items() if key.endswith(".loadbalancer.server.port"))
        return next(ports, service["Port"])

    return _by_id(
        (entry for entry in await get(f"{HEALTH}?stale{_query(tag)}") if not _is_critical(entry)), port_of
    )


async def prometheus(get, tag):
    """It scrapes instances of any health. A rule of this site takes the port from the metadata."""
    entries = await get(f"{HEALTH}?stale{_query(tag)}")
    return _by_id(entries, lambda service: (service["Meta"] or {}).get("metrics_port", service["Port"]))


CLIENTS = (spring_cloud, grpc_spring, kratos, go_micro, steeltoe, node_consul, traefik, prometheus)
