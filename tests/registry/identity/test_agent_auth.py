"""Which certificate is an agent's: told from the chain itself, whatever TLS has let through."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.authority import cross_sign, issue_leaf_for_key, new_root
from ca.bundle import chain_to_pem
from registry.catalog.state import State
from registry.identity.agent_auth import AgentAuthenticator
from registry.identity.errors import Unauthenticated
from registry.identity.rotation import root_row
from tests.support.control_plane.catalog import CLUSTER, MemoryCatalog, set_roots, stamp
from weft.identity.spiffe import AgentId, SpiffeId

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DOMAIN = CLUSTER.trust_domain
AGENT = AgentId(DOMAIN, "dc1", "vm-1")
Key = ec.EllipticCurvePrivateKey


@dataclass
class At:
    """A clock that stands."""

    moment: datetime = NOW

    def wall(self) -> float:
        return self.moment.timestamp()

    def monotonic(self) -> float:
        return 0.0


def key() -> Key:
    return ec.generate_private_key(ec.SECP256R1())


OWN_KEY, OTHER_KEY = key(), key()
OWN = new_root(DOMAIN, OWN_KEY, 1, NOW)
OTHER = new_root(DOMAIN, OTHER_KEY, 2, NOW)  # says the same of itself, by another key
FOREIGN = new_root("other.weft", OTHER_KEY, 3, NOW)


def shown(
    root: x509.Certificate, by: Key, identity: AgentId | SpiffeId, *more: x509.Certificate
) -> dict[str, list[bytes]]:
    """What grpc tells of who shows a leaf of this root."""
    leaf = issue_leaf_for_key(root, by, key().public_key(), identity, 7, NOW, timedelta(hours=1))
    rest = b"".join(it.public_bytes(Encoding.PEM) for it in more)
    return {"x509_pem_cert": [chain_to_pem([leaf.leaf_der])], "x509_pem_cert_chain": [rest] if rest else []}


def state(*roots: x509.Certificate) -> State:
    world = MemoryCatalog.set_up()
    rows = [root_row(DOMAIN, root, ()) for root in roots]
    if rows:
        world.do(set_roots(stamp(), rows[:1], 0))
    return world.state


def proof(of: State, at: datetime = NOW) -> AgentAuthenticator:
    return AgentAuthenticator(lambda: of, At(at))


def test_agent_certificate_under_cluster_root_is_accepted() -> None:
    peer = proof(state(OWN)).authenticate(shown(OWN, OWN_KEY, AGENT))
    assert (peer.identity, peer.serial) == (AGENT, 7)


REFUSED: dict[str, Callable[[], dict[str, list[bytes]]]] = {
    "another root that names this domain": lambda: shown(OTHER, OTHER_KEY, AGENT),
    "its root sent along": lambda: shown(OTHER, OTHER_KEY, AGENT, OTHER),
    "another domain": lambda: shown(FOREIGN, OTHER_KEY, AgentId("other.weft", "dc1", "vm-1")),
    "a service": lambda: shown(OWN, OWN_KEY, SpiffeId(DOMAIN, "dc1", "vm-1")),
    "another datacenter": lambda: shown(OWN, OWN_KEY, AgentId(DOMAIN, "dc2", "vm-1")),
    "none at all": dict,
}


@pytest.mark.invariant("trust-domain")
@pytest.mark.parametrize("which", REFUSED)
def test_non_agent_or_untrusted_certificates_are_rejected(which: str) -> None:
    with pytest.raises(Unauthenticated):
        proof(state(OWN)).authenticate(REFUSED[which]())


@pytest.mark.invariant("expiry")
@pytest.mark.parametrize("moment", [NOW - timedelta(days=1), NOW + timedelta(hours=2)])
def test_certificate_outside_validity_period_is_rejected(moment: datetime) -> None:
    with pytest.raises(Unauthenticated):
        proof(state(OWN), moment).authenticate(shown(OWN, OWN_KEY, AGENT))


def test_cross_signed_leaf_verifies_against_old_root() -> None:
    crossed = cross_sign(OTHER, OWN, OWN_KEY, 9, NOW)
    assert proof(state(OWN)).authenticate(shown(OTHER, OTHER_KEY, AGENT, crossed)).identity == AGENT


def test_without_ca_root_tls_uses_placeholder_and_all_agents_are_rejected() -> None:
    nobody = proof(state())
    assert x509.load_pem_x509_certificate(nobody.roots_pem()).subject != OWN.subject
    with pytest.raises(Unauthenticated):
        nobody.authenticate(shown(OWN, OWN_KEY, AGENT))


@pytest.mark.invariant("trust-domain")
def test_root_change_applies_to_next_verification() -> None:
    found = [state(OWN)]
    judge = AgentAuthenticator(lambda: found[0], At())
    before = judge.roots_pem()
    judge.authenticate(shown(OWN, OWN_KEY, AGENT))
    world = MemoryCatalog.set_up()
    for epoch, root in enumerate((OWN, OTHER)):
        world.do(set_roots(stamp(), [root_row(DOMAIN, root, ())], epoch))
    found[0] = world.state
    assert judge.roots_pem() != before
    with pytest.raises(Unauthenticated):
        judge.authenticate(shown(OWN, OWN_KEY, AGENT))


@pytest.mark.invariant("credentials")
def test_agent_certificate_not_recorded_in_raft_is_invalid() -> None:
    judge = proof(state(OWN))
    assert not judge.is_valid(judge.authenticate(shown(OWN, OWN_KEY, AGENT)))
