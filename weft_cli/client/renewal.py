"""Forces the renewal of an acme-certificate, and checks that the old key is out of use."""

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING
from urllib.parse import quote

from weft.answers import Json
from weft.answers.config import AcmeEntry, Renewal, SiteCertificate
from weft.answers.traffic import Proxies
from weft.api_client.client import ApiClient
from weft.kernel.errors import Unavailable

from ..views.progress import working

if TYPE_CHECKING:
    from weft.answers.catalog import CatalogService

KIND = "acme-certificate"
POLL_S = 0.5
REPLICAS_S = 20  # how long the replicas may take to receive the certificate


@working("Waiting until the gateways have the new certificate")
def force_renewal(api: ApiClient, name: str, timeout_s: float) -> list[Json]:
    """Forces the renewal of the acme-certificate `name`, and waits until gateways serve the new key.

    Returns the Name and NotAfter of each renewed config entry. Raises Unavailable if anything may still
    present an old key after the wait.
    """
    deadline = time.monotonic() + timeout_s
    renewal: Renewal = api.call("PUT", f"/v1/mesh/certificate/renew/{quote(name, safe='')}")
    gateways = {row["Name"]: row["Gateways"] for row in renewal["Renewing"]}
    entries = [_await_issuance(api, renewed, deadline) for renewed in gateways]
    deadline = time.monotonic() + REPLICAS_S
    while (
        behind := [
            replica for entry in entries for replica in _stale_replicas(api, entry, gateways[entry["Name"]])
        ]
    ) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    if gaps := [*dict.fromkeys(behind), *_missing_hosts(entries), *_hosts_not_renewed(api, entries)]:
        raise Unavailable(f"{KIND} {name} has a new key, but {'; '.join(gaps)}")
    return [{"Name": entry["Name"], "NotAfter": entry["Status"]["NotAfter"]} for entry in entries]


def _await_issuance(api: ApiClient, name: str, deadline: float) -> AcmeEntry:
    while True:
        entry: AcmeEntry = api.get(f"/v1/config/{KIND}/{name}", consistent="")
        status = entry["Status"]
        if "ForcedRenewal" not in status and "IssuedIndex" in status:
            return entry
        has_failed = status.get("ForcedRenewal") == "failed"
        if has_failed or time.monotonic() > deadline:
            why = status["Error"] if has_failed else "no order has succeeded yet"
            raise Unavailable(
                f"failed to renew {KIND} {name}; the old key is still in use: {why}; "
                "the servers keep trying, see `weft doctor`"
            )
        time.sleep(POLL_S)


def _stale_replicas(api: ApiClient, entry: AcmeEntry, gateways: list[str]) -> Iterator[str]:
    for gateway in gateways:
        # The catalog also has the replicas that are cut off from the servers.
        rows: list[CatalogService] = api.get(f"/v1/catalog/service/{gateway}")
        indexes = {f"{row['Datacenter']}/{row['Node']}/{row['ServiceID']}": 0 for row in rows}
        if hidden := api.acl_filter_hint(is_empty=not rows):
            yield f"failed to check the replicas of {gateway}: {hidden}"
            continue
        connected: Proxies = api.get("/v1/mesh/proxies", service=gateway)
        indexes |= {proxy["Instance"]: proxy["Index"] for proxy in connected["Proxies"]}
        for replica in (key for key, has in indexes.items() if has < entry["Status"]["IssuedIndex"]):
            yield f"{replica} has not received it, and may still present the old key"


def _missing_hosts(entries: Sequence[AcmeEntry]) -> Iterator[str]:
    for status in (entry["Status"] for entry in entries if entry["Status"].get("FailingHosts")):
        yield f"the certificate lacks {', '.join(status['FailingHosts'])}: {status['Error']}"


def _hosts_not_renewed(api: ApiClient, entries: Sequence[AcmeEntry]) -> Iterator[str]:
    hosts = {hostname.lower().removesuffix(".") for entry in entries for hostname in entry["Hostnames"]}
    settled = {"", *(f"{KIND} {entry['Name']}" for entry in entries)}
    served: list[SiteCertificate] = api.get("/v1/mesh/certificates")
    for row in served:
        if row["Host"] in hosts and row["Certificate"] not in settled:
            yield f"{row['Host']}:{row['Port']} gets {row['Certificate']} instead; replace or remove that too"
