"""Keeps the running agents and instances registered when a cluster restores its own snapshot.

They would register again anyway, but their calls would fail until then. An agent or instance is kept only if
the restored state would admit it again. So a restore still revokes what was obtained with a token that is
newer than the snapshot.
"""

from collections.abc import Iterator
from dataclasses import replace

from ..draft import Draft
from ..servers import is_server_node
from ..state import State
from ..tables.acl_tokens import TOKENS, get_token
from ..tables.authority import keep_pending_key
from ..tables.checks import CHECKS, CHECKS_BY_SERVICE
from ..tables.cluster_secrets import SECRETS
from ..tables.credentials import CREDENTIALS, CredentialRecord, delete_credential
from ..tables.imported_acl import TOKEN, get_imported
from ..tables.join_tokens import JOIN_TOKENS
from ..tables.leaves import LEAVES, leaves_of
from ..tables.machines import MACHINES, Machine, adders_of, entries_of, give_list, set_entries
from ..tables.members import MEMBERS, Member, agent_leaf_key, delete_member
from ..tables.nodes import NODES
from ..tables.registrants import REGISTRANTS, belongs_to_machine
from ..tables.removed_agents import REMOVED_AGENTS
from ..tables.roots import ROOTS, active_root
from ..tables.services import SERVICES, SERVICES_BY_CONNECT, Service, get_instance
from ..tables.suspended_credentials import SUSPENDED
from .machine_lists import is_machine


def keep_running(draft: Draft, before: State) -> Iterator[None]:
    """Copies the running agents and instances from `before`, the state before a restore, into the draft.

    The draft holds the snapshot's state. Rows are copied one by one, so that the tables' triggers run.
    """
    for row in draft.state[SUSPENDED].values():  # they may have been revoked since
        draft.delete(SUSPENDED, row)
        yield
    keep_pending_key(draft, before)
    root = active_root(before)
    if before.cluster != draft.state.cluster or root is None or (root.id,) not in draft.state[ROOTS]:
        return  # the restored cluster does not trust the certificates now in use
    for member in before[MEMBERS].values():
        if _would_admit(draft.state, before, member):
            _keep_agent(draft, before, member)
        yield
    for machine in before[MACHINES].values():
        _keep_entries(draft, before, machine)
        yield
    for credential in before[CREDENTIALS].values():
        service = get_instance(before, credential.instance_key)
        if service and _would_issue(draft.state, before, credential, service):
            _keep_instance(draft, before, credential, service)
        yield


def _would_admit(saved: State, before: State, member: Member) -> bool:
    known = saved[MEMBERS].get((member.node,))
    if known and known.joined_ms == member.joined_ms:
        return True
    token = before[TOKENS].get((member.accessor_id,))
    if token and token.indexes.modify != token.indexes.create:  # it may have got more rights since
        return False
    return (member.join_token,) in saved[JOIN_TOKENS] and not is_server_node(saved, member.node)


def _would_issue(saved: State, before: State, credential: CredentialRecord, service: Service) -> bool:
    known = saved[CREDENTIALS].get((credential.instance_key,))
    if known and known.digest == credential.digest:
        return True
    if member := before[MEMBERS].get((service.node,)):
        kept = saved[MEMBERS].get((service.node,))
        if kept is None or kept.joined_ms != member.joined_ms:
            return False
    accessor_id = credential.accessor_id
    if belongs_to_machine(before, service.node, service.id) and service.entry in entries_of(
        saved, service.node
    ):
        return True
    if not accessor_id or get_imported(saved, TOKEN, accessor_id):  # without access control, there is none
        return True
    if get_token(before, accessor_id):
        return _has_same_rights(saved, before, accessor_id)
    registrant = before[REGISTRANTS].get((service.node, service.id))
    is_known = (
        get_token(saved, accessor_id) or saved[REGISTRANTS].get((service.node, service.id)) == registrant
    )
    return bool(is_known and registrant and registrant.proof)


def _keep_agent(draft: Draft, before: State, member: Member) -> None:
    known = draft.state[MEMBERS].get((member.node,))
    if known is None or known.joined_ms != member.joined_ms:
        if known:
            delete_member(draft, known)
        draft.delete_key(REMOVED_AGENTS, member.node)
        if used := before[JOIN_TOKENS].get((member.join_token,)):
            draft.put(JOIN_TOKENS, used)
        if token := before[TOKENS].get((member.accessor_id,)):
            draft.put(TOKENS, token)
        draft.put(MEMBERS, member)
        granted = set(used.services if used else ()).intersection(entries_of(before, member.node))
        give_list(draft, member.node, granted, keeps_own=bool(member.key_digest))
    else:
        draft.put(MEMBERS, replace(member, accessor_id=known.accessor_id))
    _keep_leaves(draft, before, agent_leaf_key(member.node))
    _keep_node(draft, before, member.node)


def _keep_entries(draft: Draft, before: State, machine: Machine) -> None:
    """Keeps what was added to a list by the management token, or by a token that the snapshot has too."""
    saved = draft.state
    added = {
        entry: accessor_id
        for entry, accessor_id in machine.added_by.items()
        if accessor_id == before[SECRETS].accessor_id or _has_same_rights(saved, before, accessor_id)
    }
    if added and is_machine(saved, machine.node):
        entries = (*entries_of(saved, machine.node), *added)
        set_entries(draft, machine.node, entries, adders_of(saved, machine.node) | added)


def _has_same_rights(saved: State, before: State, accessor_id: str) -> bool:
    then = get_token(saved, accessor_id)
    now = get_token(before, accessor_id)
    return then is not None and now is not None and then.grants == now.grants


def _keep_node(draft: Draft, before: State, name: str) -> None:
    if node := before[NODES].get((name,)):
        draft.put(NODES, node)
        _keep_checks(draft, before, name, "")


def _keep_instance(draft: Draft, before: State, credential: CredentialRecord, service: Service) -> None:
    key = credential.instance_key
    known = draft.state[CREDENTIALS].get((key,))
    if known is None or known.digest != credential.digest:
        delete_credential(draft, key)
    _keep_node(draft, before, service.node)
    for row in _application_and_proxies(before, service):
        draft.put(SERVICES, row)
        if registrant := before[REGISTRANTS].get((row.node, row.id)):
            draft.put(REGISTRANTS, registrant)
        _keep_checks(draft, before, row.node, row.id)
    draft.put(CREDENTIALS, credential)
    _keep_leaves(draft, before, key)


def _application_and_proxies(state: State, service: Service) -> Iterator[Service]:
    yield service
    if service.proxy and (
        application := state[SERVICES].get((service.node, service.proxy.destination_service_id))
    ):
        yield application
    for row in state[SERVICES_BY_CONNECT].prefix((service.name, service.node)):
        if row.proxy and row.proxy.destination_service_id == service.id:
            yield row


def _keep_checks(draft: Draft, before: State, node: str, service_id: str) -> None:
    """Replaces the snapshot's checks of a service, or of the node for "", with those in `before`.

    A snapshot's checks are out of date, and may lack a drain or maintenance.
    """
    owner = node, service_id
    for check in draft.state[CHECKS_BY_SERVICE].prefix(owner):
        if (check.node, check.id) not in before[CHECKS]:
            draft.delete(CHECKS, check)
    for check in before[CHECKS_BY_SERVICE].prefix(owner):
        draft.put(CHECKS, check)


def _keep_leaves(draft: Draft, before: State, key: str) -> None:
    """Copies the records of the leaf certificates under `key`. A leaf without a record cannot be revoked."""
    for leaf in leaves_of(before, key):
        draft.put(LEAVES, leaf)
