"""Faults that Weft once had. `--plant NAME` puts one back, to show that the simulator finds it unaided."""

from collections.abc import Callable

PLANTED: dict[str, Callable[[], None]] = {}


def planted(revert: Callable[[], None]) -> None:
    PLANTED[revert.__name__.replace("_", "-")] = revert


def plant(name: str) -> None:
    PLANTED[name]()


def _replace(owner: object, name: str, faulty: Callable) -> None:
    getattr(owner, name)  # after a rename, the plant would do nothing, and seem hard to find
    setattr(owner, name, faulty)


@planted
def blind_step_back() -> None:
    """A rollback or an undo sent all calls to an old version that had stopped, and left them there."""
    from registry.rollouts.way_back.check import Check
    from registry.rollouts.way_back.destinations import Destination

    _replace(Destination, "can_serve", lambda *_: True)
    _replace(Check, "find_harm", lambda *_: None)


@planted
def stop_condition_misses_timeouts() -> None:
    """An injected delay made half of the calls time out quickly, and the experiment ran on."""
    from registry.measurements.tally import Tally
    from registry.rollouts.experiments import runner as experiments

    _replace(experiments, "callers_view", lambda *_, **__: Tally())


@planted
def unguarded_removal() -> None:
    """The operator removed the wrong server while another was dead, and the quorum was gone."""
    from registry.replica import member_rules

    _replace(member_rules, "_require_live_majority", lambda _cluster, _leaving: None)


@planted
def dropped_for_good() -> None:
    """One of five servers was away for 35 s, and then exited at every start."""
    from registry.raft.config import Change, ChangeKind
    from registry.replica import member_rules

    def final(kind, *arguments):
        return Change(ChangeKind.REMOVE if kind is ChangeKind.DROP else kind, *arguments)

    _replace(member_rules, "Change", final)


@planted
def dead_voters_pile_up() -> None:
    """New servers were added and old ones stopped, until half of the voters were dead."""
    from registry.replica import member_rules

    _replace(member_rules, "_may_demote", lambda *_arguments: False)
    _replace(member_rules, "_stabilization_s", lambda _cluster: 0.0)


@planted
def only_old_addresses() -> None:
    """All servers started at new addresses, with the right --retry-join, and never had a leader."""
    from registry.replica.transport import Transport

    _replace(Transport, "locate", lambda _self, _servers: None)


@planted
def clone_takes_over() -> None:
    """A clone of a server's disk kept running, and cut the original off."""
    from registry.replica.transport import Transport

    async def overlook(_self: Transport, _address: str) -> None:
        pass

    def accept(self: Transport, peer) -> None:
        self._callers[peer.id] = peer
        self._update_links()

    _replace(Transport, "check_for_twin", overlook)
    _replace(Transport, "on_peer_connected", accept)


@planted
def older_disk_stays_behind() -> None:
    """A follower was restored from a VM's snapshot, never caught up, and counted as healthy."""
    from registry.raft.progress import Progress

    def trust(self: Progress, index: int, hint: int, *rest: int, real=Progress.on_append_rejected) -> None:
        if hint >= self.match:
            real(self, index, hint, *rest)

    _replace(Progress, "on_append_rejected", trust)


@planted
def only_the_first_servers() -> None:
    """After all servers were replaced, a sidecar with --credential missed every deny."""
    from weft.mesh_client.session import Session

    _replace(Session, "_on_announcement", lambda _self, _announced: None)


@planted
def loops_die() -> None:
    """A few seconds without descriptors ended a background loop for good."""
    from weft.kernel import aio

    _replace(aio._Loop, "run", aio._Loop._run_once)


@planted
def lost_agent_beats_deny() -> None:
    """Denied calls went on succeeding at a machine that was cut off from the servers."""
    from registry.push.lost_instances import LostInstances

    _replace(LostInstances, "withhold", lambda _self, _state, resources: resources)


@planted
def unconfirmed_deny() -> None:
    """A deny reported success at the write, while a proxy still let the calls pass."""
    from weft_cli.client import enforcement

    _replace(enforcement, "_ask", lambda _api, loss: enforcement._Report(loss, [], False))


@planted
def deletion_revokes_nothing() -> None:
    """A leaked token was deleted, and its instances were served as before."""
    from registry.api.acl import tokens

    _replace(
        tokens, "revoke_by_token", lambda stamp, accessor, **_: tokens.release_instances(stamp, accessor)
    )


@planted
def instance_ends_with_login() -> None:
    """The login of the person who had started a service ended, and the service with it."""
    from registry.identity.machine_access import MachineAccess

    async def resolve(self: MachineAccess, secret: str, **_options: bool) -> str:
        return self.resolve_local_secret(secret)

    _replace(MachineAccess, "resolve", resolve)


@planted
def sync_needs_token() -> None:
    """After its token was rotated, an agent could no longer bring an instance back into service."""
    from registry.agent.sync.tokens import TokenStore

    _replace(TokenStore, "tokens_for_sync", lambda self, key, **_: [self.token_for_service(key)])


@planted
def restore_revives_leaf() -> None:
    """After a restore, a revoked instance could call again."""
    from registry.catalog import restore

    _replace(restore, "keep_revocations", lambda _draft, _before: iter(()))


@planted
def unchecked_instance() -> None:
    """A dead machine's entry sent calls to its successor at the same address, which was in maintenance."""
    from sidecar.proxy.connector import Connector

    _replace(Connector, "has_reached_another_instance", lambda _self, _upstream: False)


@planted
def unconfirmed_unpeering() -> None:
    """The deletion of a peering reported success at the write, while calls still crossed the border."""
    from registry.effects import effect

    _replace(effect, "_ended_peerings", lambda _states: [])


@planted
def no_drain_beside_a_subset() -> None:
    """An instance that was alone in a subset stopped without a drain, and cut the calls of everyone."""
    from weft_instance.supervisor.core import Core, Spare

    def serve_on(self: Core, spare: Spare, real=Core._serve_on) -> None:
        real(self, Spare.NONE if spare is Spare.SOME else spare)
        self._serves_on = spare is Spare.UNKNOWN

    _replace(Core, "_serve_on", serve_on)


@planted
def supervisor_keeps_few_files() -> None:
    """The upstreams' sockets used up the supervisor's descriptors, and its health reports stopped."""
    from weft.host import open_files

    _replace(open_files, "raise_limit", lambda: None)


@planted
def application_inherits_limit() -> None:
    """The application got the supervisor's raised limit of files, which breaks select(2)."""
    from weft.host import open_files

    _replace(open_files, "restorer_of", lambda _limit: None)


@planted
def abandoned_requests_run() -> None:
    """Requests that had waited for a sidecar ran seconds after their clients had closed."""
    from sidecar.proxy import downstream

    _replace(downstream, "has_gone", lambda _transport: False)


@planted
def dead_proxy_ends_application() -> None:
    """`weft run` stopped a healthy application when its proxy could not go on."""
    from weft_instance.runner.proxy import Proxy

    def on_exit(self: Proxy, code: int, now: float, real=Proxy._on_exit) -> None:
        self.gives_up = self.is_needed
        real(self, code, now)

    _replace(Proxy, "_on_exit", on_exit)
