"""Runs the checks of `weft doctor`, causes first, and omits findings that an earlier one explains."""

import socket
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime

from weft.answers import Json
from weft.answers.acl import Token
from weft.answers.operator import KnownServer
from weft.api_client.client import ApiClient, ApiError
from weft.api_client.dev_mesh import is_dev_mesh
from weft.kernel.addresses import host_of, is_loopback, join_host_port, port_of
from weft.kernel.clock import utc_now
from weft.kernel.deadline import lookup_hangs
from weft.kernel.errors import Unavailable, WeftError
from weft.protocol.machines import LOCAL_PREFIX
from weft.protocol.node_names import to_node_name
from weft_cli.client.permissions import ACLS_OFF, is_management_token
from weft_cli.client.services_token import is_services_token
from weft_cli.units.server_paths import DATA_DIR
from weft_cli.units.state import UnitState
from weft_instance.supervisor.core import IN_SERVICE, UNROUTED

from . import checks, cluster, instances, queries, troubles, units
from .cluster import Reachability, Server
from .finding import DoctorFinding, has_problem, is_consequence, limit_findings, problem, unchecked
from .local_proxies import probe_local_proxies, with_recent_failures
from .machine import Machine, is_local_address, token_file, with_own_process
from .own_process import find_own_process
from .queries import FORBIDDEN, QUERY_TIMEOUT_S, QueryClient
from .remedies import AGENT, SERVER, Remedies
from .servers import is_listening, probe_servers
from .troubles import Report


def run_checks(
    machine: Machine, api: ApiClient, flags: str, *, is_given: bool, shares_token: bool = True
) -> list[DoctorFinding]:
    """Runs all checks against the registry `api`, and returns the findings. `flags` point suggested commands
    at that registry. `shares_token` means that those commands will use the same token as `api`. `is_given`
    means that the user named the registry's address."""
    examination = _Diagnosis(machine, api, flags, shares_token)
    examination.run(is_given=is_given)
    return examination.findings


class _Diagnosis:
    def __init__(self, machine: Machine, api: ApiClient, flags: str, shares_token: bool) -> None:
        self.findings: list[DoctorFinding] = []
        self._explained: set[str] = set()
        self._machine = machine
        self._api = api
        self._client = QueryClient(api)
        # This machine's files are relevant only if `api` is the machine's own server or agent.
        self._is_own = bool(machine.units) and api.registry == machine.registry
        self._leader: str | None = None
        self._connect_error = ""
        self._is_absent = False  # nothing listens at the registry's address
        self._membership: Json = {}
        self._condition = cluster.no_condition()
        self._registry = Server(api.registry.partition("://")[2], "the registry")
        self._shares_token = shares_token
        self._is_operator = False
        self._is_local = is_loopback(self._registry.host) and api.registry.startswith("http")
        self._is_frozen = False  # the registry is a process of this machine, and answers nothing
        self._unresolved = {self._registry.host} if lookup_hangs(self._registry.host) else set()
        if not self._unresolved:
            self._probe_registry()
        self._process = None
        if self._is_local and not machine.units and not self._condition:
            self._process = find_own_process(self._registry.host, port_of(self._registry.address))
        if self._process and self._connect_error:
            self._machine = with_own_process(machine, self._process)
        is_default = api.registry == machine.registry
        self._proxies = probe_local_proxies((api.registry, machine.registry), finds_unsupervised=is_default)
        self._servers = self._probe_servers()
        self._ours, self._others = cluster.split_by_cluster(self._servers)
        self._remedies = self._build_remedies(flags)
        self._node = self._own_node()
        self._reports = self._collect_reports()

    def run(self, *, is_given: bool) -> None:
        machine = self._machine
        remedies = self._remedies
        if self._leader is None and self._api.registry == machine.registry:
            self._add(units.check_disabled(machine, remedies))
        self._add(units.check_stopped(machine, remedies), is_cause=True)
        self._add(units.check_bind_address(machine, remedies), is_cause=True)
        self._add((cluster.check_disk(remedies.here, *disk) for disk in machine.disks.items()), is_cause=True)
        is_on_time = self._check_clocks()
        self._add(
            cluster.check_disks([server for server in self._ours if not (server.is_here and machine.units)])
        )
        self._add_limited(troubles.check_parts(self._reports))
        self._explained.update(
            server.name for server in self._servers if server.reach is Reachability.UNRESOLVED
        )
        self._add(units.check_failing(machine, (SERVER, AGENT), remedies))
        self._add(self._check_frozen_registry())
        self._add_limited(instances.check_frozen(self._node, self._proxies, remedies))
        if self._ours and (
            split := [*cluster.check_branches(self._servers, self._ours[0].trust_domain, remedies)]
        ):
            # Each side misses the other's servers and agents, and starting those would be the wrong remedy.
            skipped = unchecked("not checked: the servers and the mesh, until only one cluster runs")
            self._add([*split, skipped])
            return
        self._add(cluster.check_split_cluster(self._ours, self._others, remedies))
        if self._servers:
            self._add(cluster.check_missing_servers(self._servers, self._ours, remedies, self._too_old()))
        conditions = {server.name: server.condition for server in self._ours} or {
            "the registry": self._condition
        }
        for name, condition in conditions.items():
            self._add(cluster.check_load(name, condition))
        self._add(cluster.check_management_tokens(self._ours, remedies))
        if is_on_time:
            self._add(cluster.check_log_time(self._ours, self._cluster_time(), remedies))
            self._add(self._check_certificates())
        is_led = any(server.leader for server in self._ours) or bool(self._leader)
        if is_led:
            self._add(troubles.check_lag(self._reports, remedies))
            self._add(cluster.check_unreported(self._ours, remedies))
        if self._membership and (is_led or not has_problem(self.findings)):
            has_address = is_local_address(self._membership["Address"])
            host_name = to_node_name(socket.gethostname())
            self._add(units.check_membership(self._membership, host_name, remedies, has_address=has_address))
        if self._leader:
            self._add(self._check_unit_tokens())
        if is_led or not has_problem(self.findings):
            others = [
                unit
                for unit in machine.units
                if unit.startswith(("weft-service", "weft-sidecar", "weft-gateway"))
            ]
            self._add(units.check_failing(machine, others, remedies))
            self._add(units.check_not_ready(machine, remedies))
        if self._leader:
            self._check_mesh()
        elif not (self._is_own or self._process or self._unresolved) or not has_problem(self.findings):
            is_in_use = bool(self._proxies) or not self._is_absent
            is_needed = is_given or (is_in_use and not has_problem(self.findings))
            self._add(self._report_no_registry(is_needed=is_needed))
        is_hidden = not self._leader or self._client.is_blind or self._client.acl_filter_hint
        if is_hidden and (is_led or not has_problem(self.findings)):
            self._check_instances()
        if self._leader:
            self._report_skipped_checks()
        # Drop the notes that turned out to be consequences of a later problem.
        self.findings = [
            finding
            for finding in self.findings
            if finding.level == "problem" or not is_consequence(finding, self._explained)
        ]

    def _add(self, findings: Iterable[DoctorFinding], *, is_cause: bool = False) -> None:
        for finding in findings:
            if is_cause or not is_consequence(finding, self._explained):
                self.findings.append(finding)
                self._explained.update(finding.explains if finding.level == "problem" else ())

    def _add_limited(self, findings: Iterable[DoctorFinding]) -> None:
        causes = (finding for finding in findings if not is_consequence(finding, self._explained))
        self._add(limit_findings(causes, self._remedies.run_weft("members")))

    def _own_node(self) -> str:
        """Returns this machine's node name.

        Without Weft's systemd units it may differ from the host name, so it is taken from the agent or a
        proxy.
        """
        keys = (
            proxy.status.instance_key for proxy in self._proxies if proxy.status and proxy.status.instance_key
        )
        own = self._membership.get("Node") or (
            self._is_local and self._client.agent.get("Member", {}).get("Name")
        )
        named = "" if self._machine.units else own or next(keys, "/").split("/")[1]
        return named or self._machine.name

    def _collect_reports(self) -> list[Report]:
        """Returns the faults that servers, agents and proxies report, and the hangs that doctor ran into."""
        responses = (
            self._membership,
            self._condition,
            *(server.condition for server in self._ours),
        )
        names = self._unresolved | {
            server.host for server in self._servers if server.reach is Reachability.UNRESOLVED
        }
        met = [(troubles.RESOLVER, name) for name in sorted(names)]
        met += [(troubles.DISK, self._machine.hung_path)] if self._machine.hung_path else []
        return [
            *troubles.read_reports(responses),
            *troubles.local_reports(self._node, self._proxies),
            *(Report(self._node, "doctor", "", part, troubles.HUNG, subject) for part, subject in met),
        ]

    def _check_frozen_registry(self) -> Iterator[DoctorFinding]:
        unit = next((name for name in (SERVER, AGENT) if self._is_own and name in self._machine.units), "")
        if self._is_frozen and (not unit or self._machine.units[unit].is_running):
            role = unit.removeprefix("weft-") or (self._process.role if self._process else "registry")
            pid = self._process.pid if self._process else 0
            if unit or pid:  # otherwise the port may only lead to another machine
                yield troubles.frozen_finding(f"the {role}", self._node, pid, unit, [self._node])

    def _check_instances(self) -> None:
        """Adds findings on this machine's instances from their supervisors and proxies, without a token."""
        self._add_limited(
            instances.check_statuses(self._node, self._proxies, self._explained, self._remedies)
        )
        exposed = instances.check_exposed(self._node, self._proxies, is_dev=self._client.is_dev)
        self._add_limited(finding for finding in exposed if finding not in self.findings)
        if not has_problem(self.findings):
            failing = with_recent_failures(self._proxies)
            self._add_limited(instances.check_failing_calls(failing, self._explained, self._remedies))

    def _report_skipped_checks(self) -> None:
        has_evidence = bool(self._machine.units or self._proxies or self._membership or self._process)
        is_sick = has_problem(self.findings)
        self._add(
            queries.report_skipped_checks(
                self._api, self._client, has_problem=is_sick, has_local_evidence=has_evidence
            )
        )

    def _probe_registry(self) -> None:
        questions = self._client
        try:
            if is_loopback(self._registry.host):
                self._membership = self._get_membership()
            self._leader = questions.get("/v1/status/leader", "the leader")
            if questions.last_client.date:
                ahead = parsedate_to_datetime(questions.last_client.date) - utc_now()
                self._registry = replace(self._registry, ahead_s=round(ahead.total_seconds() + 0.5))
            if ends := questions.last_client.certificate_expiry:
                moment = datetime.fromtimestamp(ssl.cert_time_to_seconds(ends), UTC)
                self._registry = replace(self._registry, certificate_ends=moment)
            if self._leader is not None:
                condition = questions.get("/v1/agent/condition", "the servers' disks and logs")
                self._condition = condition or cluster.no_condition()
                questions.is_dev = is_dev_mesh(self._api)
                questions.agent = questions.get("/v1/agent/self", "the agent") or {}
            if self._leader and self._shares_token:
                self._is_operator = self._has_management_token()
        except Unavailable as error:
            self._connect_error = str(error)
            self._is_absent = isinstance(error.__cause__, ConnectionRefusedError)

    def _too_old(self) -> set[str]:
        """Returns the hosts of the servers that are refused, if one lacks a leader that others have."""
        if self._leader and not all(server.leader for server in self._ours):
            with suppress(ApiError, Unavailable):
                members = self._api.fresh_copy(QUERY_TIMEOUT_S).get("/v1/agent/members")
                servers = (member for member in members if member["Tags"]["role"] == "consul")
                return {server["Addr"] for server in servers if checks.refusal_of(server)}
        return set()

    def _get_membership(self) -> Json:
        """Returns the response of /v1/agent/membership, or {} for an error status. Raises Unavailable.

        An agent answers this without a server, and a server refuses it at once.
        """
        try:
            return self._api.fresh_copy(QUERY_TIMEOUT_S).get("/v1/agent/membership") or {}
        except ApiError:
            return {}
        except Unavailable as error:
            self._is_frozen = isinstance(error.__cause__, TimeoutError)
            raise

    def _has_management_token(self) -> bool:
        try:
            token = self._api.fresh_copy(QUERY_TIMEOUT_S).get("/v1/acl/token/self")
        except ApiError as refusal:
            return refusal.status == ACLS_OFF
        return any(policy["Name"] == "global-management" for policy in token.get("Policies") or ())

    def _probe_servers(self) -> list[Server]:
        machine = self._machine if self._is_own or self._process else Machine(self._machine.name)
        of_agent = self._membership.get("Servers", {})
        addresses = [row["Address"] for row in self._condition.get("Servers", ())]
        addresses += [*of_agent.get("HTTPS", ()), *of_agent.get("Foreign", ()), *machine.servers]
        root = machine.root_pem or self._condition.get("ServerCAPEM", "")
        servers = probe_servers(list(dict.fromkeys(addresses)), root, self._api.token)
        hosts = {server.host for server in servers}
        reported = {row["Address"]: row for server in servers for row in server.condition.get("Servers", ())}
        more = [address for address in reported if host_of(address) not in hosts]
        # Without a token, servers reveal only the voters' Raft addresses, so doctor guesses the HTTPS port.
        voters = {
            voter
            for server in servers
            for voter in server.voters
            if not reported and host_of(voter) not in hosts
        }
        guessed = {join_host_port(host_of(voter), machine.https_port): voter for voter in sorted(voters)}
        for server in probe_servers([*more, *guessed], root, self._api.token):
            is_missed = server.reach is Reachability.REFUSES and server.address in guessed
            servers.append(replace(server, is_alive=is_missed and is_listening(guessed[server.address])))
        # Servers may describe the same server differently. Our own cluster's reports go last, so they win.
        ours = cluster.split_by_cluster(servers)[0]
        for rows in (*(server.condition for server in reversed(ours)), self._condition):
            reported |= {row["Address"]: row for row in rows.get("Servers", ())}
        return [self._with_node_name(server, reported.get(server.address), machine) for server in servers]

    def _with_node_name(self, server: Server, row: KnownServer | None, machine: Machine) -> Server:
        if row:
            is_heard = row["Alive"] and server.reach is not Reachability.ANSWERS
            server = replace(server, name=row["Node"], is_alive=is_heard)
        if server.address == machine.own_server or (server.is_here and machine.own_server):
            return replace(server, name=machine.name, is_here=True)
        return server

    def _build_remedies(self, flags: str) -> Remedies:
        working = sorted(
            (server for server in self._ours if server.leader), key=lambda server: not server.is_here
        )
        own_keys = (server.condition["HasOwnKeys"] for server in self._ours if server.condition)
        return Remedies(
            here=self._machine.name,
            flags=flags,
            is_operator=self._is_operator,
            server=working[0].name if working else "",
            address=working[0].address if working else "",
            units=tuple(self._machine.units),
            has_units=self._is_own or any(server.data_dir == DATA_DIR for server in self._servers),
            own_host=self._membership.get("Address") or host_of(self._machine.own_server),
            has_own_keys=next(own_keys, self._machine.has_own_keys),
        )

    def _check_clocks(self) -> bool:
        """Adds the findings about clock skew. Returns whether the clocks agree."""
        others = self._ours or ([] if self._leader is None else [self._registry])
        findings = list(cluster.check_clocks(self._remedies.here, others)) if others else []
        self._add(findings, is_cause=True)
        return not has_problem(findings)

    def _cluster_time(self) -> datetime:
        """Returns the servers' median time, so that a wrong local clock causes no false findings."""
        ahead = sorted(server.ahead_s for server in self._ours or [self._registry])
        return utc_now() + timedelta(seconds=ahead[len(ahead) // 2])

    def _check_certificates(self) -> Iterator[DoctorFinding]:
        servers: Sequence[Server] = self._ours or [replace(self._registry, name=self._registry.host)]
        datacenter = self._condition.get("Datacenter") or self._membership.get("Datacenter")
        datacenter = datacenter or self._machine.settings.get("datacenter", "dc1")
        ending = sorted(
            (server.certificate_ends, server.name, server.host)
            for server in servers
            if server.certificate_ends
        )
        findings = [
            checks.check_server_certificate(ends, self._cluster_time(), name, host, datacenter)
            for ends, name, host in ending
        ]
        yield from [finding for finding in findings if finding.level != "ok"] or findings[:1]

    def _check_unit_tokens(self) -> Iterator[DoctorFinding]:
        if self._is_own:
            for unit, secret in self._machine.tokens.items():
                if fault := self._judge_token(secret, self._machine.units.get(unit)):
                    path = str(token_file(unit))
                    yield units.token_finding(self._machine, unit, path, fault, self._remedies)

    def _judge_token(self, secret: str, unit: UnitState | None) -> units.TokenFault | None:
        """Returns what is wrong with the token that a unit stores. None also if no server can tell."""
        if secret in ("", "anonymous"):
            return None if secret else units.TokenFault.MISSING
        api = self._api.with_token(secret).fresh_copy(QUERY_TIMEOUT_S)
        try:
            token: Token = api.get("/v1/acl/token/self", expanded="true")
        except WeftError as error:
            if not (isinstance(error, ApiError) and error.status == FORBIDDEN):
                return None
            if secret.startswith(LOCAL_PREFIX):
                return units.TokenFault.FOREIGN
            goes_on = unit is not None and unit.is_running and unit.status.startswith((IN_SERVICE, UNROUTED))
            return units.TokenFault.OUTLIVED if goes_on else units.TokenFault.ENDED
        if runs := token.get("Runs"):
            return None if runs["Services"] else units.TokenFault.UNLISTED
        if is_services_token(token, token.get("ExpandedPolicies") or ()):
            return units.TokenFault.ANY_SERVICE
        with suppress(WeftError):
            if is_management_token(api):
                return units.TokenFault.MANAGEMENT
        return None

    def _check_mesh(self) -> None:
        self.findings.append(
            DoctorFinding("ok", f"the registry at {self._api.registry} answers, and {self._leader} leads")
        )
        try:
            if self._connect_error:
                raise Unavailable(self._connect_error)
            if self._remedies.server and (last := self._client.get("/v1/operator/backup", "the backup")):
                changed = self._condition.get("SecretsIndex", 0)
                self._add([checks.check_backup(last, self._cluster_time(), self._remedies, changed)])
            now = self._cluster_time()
            found = queries.run_mesh_checks(self._client, now, self._explained, self._remedies, self._reports)
            self._add(found)
        except Unavailable as error:
            self._client.failed.append("the rest of the mesh: the registry stopped answering")
            if not has_problem(self.findings):
                self._add([problem(f"the registry stopped answering: {error}")])

    def _report_no_registry(self, *, is_needed: bool) -> Iterator[DoctorFinding]:
        registry = self._api.registry
        remedies = self._remedies
        steps = [remedies.show_log(remedies.here)] if self._is_own else []
        if self._leader is None and self._connect_error:
            if self._is_own and (
                unit := next((name for name in (SERVER, AGENT) if name in remedies.units), "")
            ):
                text = f"{unit} runs, but does not answer at {registry}"
                yield problem(text, remedies.run_here(f"systemctl restart {unit}"))
            else:
                yield problem(self._connect_error) if is_needed else unchecked(self._connect_error)
        elif has_problem(self.findings):
            return
        elif self._leader is None:
            reason = "; ".join(self._client.failed) or "it refuses to name the leader"
            yield problem(f"{registry} reports no cluster ({reason}): see its log", *steps)
        else:
            yield problem(f"the registry at {registry} has no leader: start its missing servers", *steps)
