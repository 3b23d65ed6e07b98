"""Reads what `weft status` shows above its findings: the cluster's name, its leader and its servers."""

from dataclasses import dataclass, replace

from weft.answers import Json
from weft.answers.operator import AutopilotState, Condition, ServerState
from weft.api_client.client import ApiClient
from weft.kernel.addresses import join_host_port
from weft.kernel.errors import Unavailable
from weft_cli.views.progress import working

from .checks import ALIVE
from .finding import DoctorFinding, problem, unchecked
from .queries import QueryClient
from .remedies import run_doctor_on

AUTOPILOT = "the servers' votes and health"


@dataclass(frozen=True, slots=True)
class ServerRow:
    """One server. A field is "" or None if the registry did not tell it."""

    name: str
    address: str
    version: str = ""
    is_voter: bool | None = None
    is_healthy: bool | None = None  # by autopilot's rules: in contact with the leader, and in step with it
    is_alive: bool | None = None  # the weaker evidence of `weft members`, and all that there is with etcd


@dataclass(frozen=True, slots=True)
class Overview:
    """A field is "" or None if the registry did not tell it. `leader` is "" if there is no leader."""

    address: str
    datacenter: str = ""
    node: str = ""  # the server or agent at `address`
    is_server: bool | None = None
    engine: str = ""
    leader: str | None = None  # its address
    failure_tolerance: int | None = None
    servers: tuple[ServerRow, ...] = ()
    findings: tuple[DoctorFinding, ...] = ()  # unhealthy servers, and what could not be read


@working("Asking the servers")
def read_overview(api: ApiClient) -> Overview:
    """Asks the registry, with queries whose size does not grow with the number of nodes. Raises Unavailable
    if nothing answers at its address."""
    client = QueryClient(api)
    overview = _read_connection(client, api.registry)
    try:
        overview = _read_servers(client, overview)
    except Unavailable as error:
        return replace(overview, findings=(problem(f"the registry stopped answering: {error}"),))
    servers = sorted(overview.servers, key=lambda server: (server.name, server.address))
    return replace(overview, servers=tuple(servers))


def _read_connection(client: QueryClient, address: str) -> Overview:
    # An agent answers this by itself, and needs no token for it.
    if membership := client.get("/v1/agent/membership", "the agent"):
        return Overview(address, membership["Datacenter"], membership["Node"], is_server=False)
    if agent := client.get("/v1/agent/self", "the agent"):
        config = agent["Config"]
        return Overview(address, config["Datacenter"], config["NodeName"], config["Server"])
    datacenters = client.get("/v1/catalog/datacenters", "the datacenter")
    return Overview(address, datacenters[0] if datacenters else "")


def _read_servers(client: QueryClient, overview: Overview) -> Overview:
    leader = client.get("/v1/status/leader", "the leader")
    if leader is None:
        return overview
    condition: Condition | None = client.get("/v1/agent/condition", "the engine")
    overview = replace(overview, leader=leader, engine=condition["Engine"] if condition else "")
    # Only the leader knows the servers' health, and with etcd there is no autopilot.
    if leader and overview.engine != "etcd":
        if state := client.get("/v1/operator/autopilot/state", AUTOPILOT):
            return _with_autopilot_state(overview, state)
        why = "the token needs operator:read" if AUTOPILOT in client.forbidden else "the leader did not tell"
        overview = replace(overview, findings=(unchecked(f"not checked: {AUTOPILOT}; {why}"),))
    members = client.get("/v1/agent/members", "members", wan="1") or []
    peers = client.get("/v1/status/peers", "the voters") or []
    return _with_members(overview, members, peers)


def _with_autopilot_state(overview: Overview, state: AutopilotState) -> Overview:
    rows = state["Servers"].values()
    servers = tuple(
        ServerRow(
            row["Name"],
            row["Address"],
            row["Version"],
            is_voter=row["Voter"],
            is_healthy=row["Healthy"],
            is_alive=row["NodeStatus"] == "alive",
        )
        for row in rows
    )
    findings = tuple(_unhealthy_finding(row) for row in rows if not row["Healthy"])
    tolerance = state["FailureTolerance"]
    return replace(overview, engine="raft", failure_tolerance=tolerance, servers=servers, findings=findings)


def _unhealthy_finding(row: ServerState) -> DoctorFinding:
    name = row["Name"]
    text = (
        f"the server {name} is unhealthy: it is silent, lags or has a bad disk; "
        f"the leader last heard from it {row['LastContact']} ago"
    )
    return problem(text, run_doctor_on(name), explains=[name])


def _with_members(overview: Overview, members: list[Json], peers: list[str]) -> Overview:
    """Lists the servers without autopilot. `peers` are addresses, which the registry tells to anybody: those
    of the voters, or with etcd those of the live servers. ACLs may have hidden some or all `members`."""
    servers = {address: ServerRow("", address) for address in peers}
    for member in members:
        address = join_host_port(member["Addr"], member["Port"])
        name = member["Name"].removesuffix(f".{member['Tags']['dc']}")
        # Without a leader, nobody updates a member's status.
        is_alive = member["Status"] == ALIVE if overview.leader else None
        servers[address] = ServerRow(name, address, member["Tags"].get("build", ""), is_alive=is_alive)
    rows = tuple(servers.values())
    if overview.engine == "raft":
        rows = tuple(replace(row, is_voter=row.address in peers) for row in rows)
    elif overview.engine == "etcd" and overview.leader:
        overview = replace(overview, failure_tolerance=max(0, len(peers) - 1))  # any one server can lead
    return replace(overview, servers=rows)
