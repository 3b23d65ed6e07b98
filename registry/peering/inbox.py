"""Validates a peer's updates before they enter the Raft log. The peer may be hostile or newer. Sans-IO."""

from collections.abc import Generator, Iterator
from contextlib import contextmanager

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from google.protobuf.message import DecodeError, Message

from ca.bundle import comparable_subject
from weft.kernel.limits import BUNDLE_ROOTS_MAX, CERTIFICATE_BYTES_MAX
from weft.kernel.steps import Steps
from weft.pb.catalog.v1.peering_pb2 import ImportFromPeer
from weft.pb.mesh.v1.mesh_pb2 import Revocations
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedGateways, ExportedService, ExportedTrust

from ..acl.limits import SHARED_ROLES_MAX
from ..catalog import rules
from ..catalog.rules import refuse_unless
from ..catalog.state import State
from ..catalog.tables.imported_acl import IMPORTED_ACL, TOKEN
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.log_time import settled_ms
from ..catalog.tables.peer_gateways import PEER_GATEWAYS
from ..catalog.tables.peer_trust import PEER_TRUST
from ..catalog.tables.peerings import Peering
from ..catalog.tables.roots import ROOTS
from ..errors import InvalidCommand
from ..mesh.import_rules import validate_gateways, validate_import
from . import limits
from .admission import digest
from .errors import sanitise_text
from .outbox import ACL, GATEWAYS, TRUST
from .role_rules import disabled_form, validate_shared

_SERIAL_BYTES_MAX = 20  # RFC 5280, 4.1.2.2
_SUBJECT_CHARS_MAX = 256  # more than any valid name has
_TOO_MANY_SHARED = "the peer shares too many roles and tokens"
_UNREADABLE = (
    *(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion),
    *(x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
)


class Inbox:
    """The receiving side of one peering stream. Its methods yield after each service, so others can run."""

    def __init__(self, peering: Peering, *, accepts_roles: bool = False) -> None:
        self.accepts_roles = accepts_roles
        self.refused: dict[str, str] = {}  # service or other subject -> why we refused it
        self._peering = peering
        self._sizes: dict[str, int] = {}
        self._bytes = 0
        self._acl_sizes: dict[str, int] = {}
        self._acl_bytes = 0

    def inventory(self, state: State) -> Steps[pb.Inventory]:
        """Returns the digests of our imports from this peer. Must run before the first update."""
        key = (self._peering.name,)
        trust = state[PEER_TRUST].get(key)
        gateways = state[PEER_GATEWAYS].get(key)
        inventory = pb.Inventory(
            trust=digest(trust.body) if trust else b"",
            gateways=digest(gateways.body) if gateways else b"",
            accepts_roles=self.accepts_roles,
        )
        for row in state[IMPORTED_SERVICES].prefix(key):
            inventory.services[row.name] = digest(row.body)
            self._record_size(row.name, len(row.body))
            yield
        for shared in state[IMPORTED_ACL].prefix(key):
            inventory.acl[shared.key] = digest(shared.body)
            self._record_acl_size(shared.key, len(shared.body))
            yield
        return inventory

    def check_update(self, state: State, update: pb.Update) -> Steps[tuple[ImportFromPeer, pb.Ack]]:
        """Validates an update. Returns the Raft command that stores it, and the Ack for the peer.

        An invalid part is refused in the Ack, and holds up no other. A service or the list of gateways then
        keeps its last good version, while a root, role or token stops working. Raises InvalidCommand if the
        update breaks the protocol.
        """
        refuse_unless(
            len(update.services) + len(update.removed) <= limits.UPDATE_NAMES_MAX
            and update.ByteSize() <= limits.UPDATE_BYTES_MAX,
            f"an update has more than {limits.UPDATE_NAMES_MAX} services or {limits.UPDATE_BYTES_MAX} bytes",
        )
        command = ImportFromPeer()
        ack = pb.Ack()
        if update.HasField("trust"):
            with self._refusing(TRUST, ack):
                self._check_trust(state, update.trust, command)
        if update.HasField("gateways"):
            with self._refusing(GATEWAYS, ack):
                validate_gateways(_decode(ExportedGateways, update.gateways))
                command.gateways = update.gateways
        for name in update.removed:
            self.refused.pop(name, None)
            if name in self._sizes:
                self._bytes -= self._sizes.pop(name)
                command.removed.append(name)
        for name, body in sorted(update.services.items()):
            refuse_unless(name.isprintable(), "the name of a service is not printable")
            with self._refusing(name[:_SUBJECT_CHARS_MAX], ack):
                rules.check_label("service", name)
                self._admit_service(name, body)
                command.services[name] = body
            yield
        if update.acl:
            yield from self._check_acl(update, command, ack)
        return command, ack

    @contextmanager
    def _refusing(self, subject: str, ack: pb.Ack) -> Iterator[None]:
        """Turns an InvalidCommand into the refusal of this subject alone."""
        self.refused.pop(subject, None)
        try:
            yield
        except InvalidCommand as error:
            ack.refused[subject] = sanitise_text(error)
            if len(self.refused) < limits.REFUSALS_KEPT_MAX or subject in (TRUST, GATEWAYS):
                self.refused[subject] = ack.refused[subject]

    def _check_trust(self, state: State, body: bytes, command: ImportFromPeer) -> None:
        """Puts the valid roots and revocations into `command`. Then raises InvalidCommand for the rest."""
        sent = _decode(ExportedTrust, body)
        stored = state[PEER_TRUST].get((self._peering.name,))
        earlier = stored.decode() if stored else ExportedTrust()
        roots, bad_roots = _valid_roots(state, self._peering, sent)
        leaves, bad_leaves = _merge_revocations(state, self._peering, sent, earlier)
        trust = ExportedTrust(roots_der=roots)
        if leaves:
            trust.revocations.leaves.extend(leaves)
        if trust != earlier:
            command.trust = trust.SerializeToString(deterministic=True)
        problems = [*bad_leaves, *bad_roots]
        refuse_unless(not problems, "; ".join(dict.fromkeys(problems)))

    def _check_acl(self, update: pb.Update, command: ImportFromPeer, ack: pb.Ack) -> Generator[None]:
        refuse_unless(self.accepts_roles, "this cluster does not accept the peer's roles")
        refuse_unless(len(update.acl) <= limits.UPDATE_NAMES_MAX, "it has too many roles and tokens")
        for key, body in update.acl.items():
            with self._refusing(ACL + key[:_SUBJECT_CHARS_MAX], ack):
                try:
                    command.acl[key] = self._admit_shared(key, body)
                except InvalidCommand as error:
                    if (disabled := disabled_form(key, error)) is not None:
                        command.acl[key] = disabled
                    raise
            if key in command.acl:
                self._record_acl_size(key, len(command.acl[key]))
            yield
        # Tokens stop at their own share of this, so only a peer that ignores the limit of roles gets here.
        has_room = len(self._acl_sizes) <= limits.SHARED_TOKENS_MAX + 2 * SHARED_ROLES_MAX
        refuse_unless(has_room, _TOO_MANY_SHARED)

    def _admit_shared(self, key: str, body: bytes) -> bytes:
        body = validate_shared(key, body)
        growth = len(body) - self._acl_sizes.get(key, 0)
        refuse_unless(growth <= 0 or self._acl_bytes + growth <= limits.IMPORT_BYTES_MAX, _TOO_MANY_SHARED)
        if body and key.startswith(TOKEN) and key not in self._acl_sizes:
            has_room = len(self._acl_sizes) < limits.SHARED_TOKENS_MAX + SHARED_ROLES_MAX
            refuse_unless(has_room, _TOO_MANY_SHARED)
        return body

    def _record_acl_size(self, key: str, size: int) -> None:
        self._acl_bytes += size - self._acl_sizes.pop(key, 0)
        if size:
            self._acl_sizes[key] = size

    def _admit_service(self, name: str, body: bytes) -> None:
        refuse_unless(
            0 < len(body) <= limits.SERVICE_BYTES_MAX,
            f"the service is larger than {limits.SERVICE_BYTES_MAX} bytes; split the service",
        )
        refuse_unless(
            name in self._sizes or len(self._sizes) < limits.SERVICES_MAX,
            f"a peer may export at most {limits.SERVICES_MAX} services; export fewer",
        )
        refuse_unless(
            self._bytes - self._sizes.get(name, 0) + len(body) <= limits.IMPORT_BYTES_MAX,
            f"a peer may export at most {limits.IMPORT_BYTES_MAX} bytes; export fewer services",
        )
        service = _decode(ExportedService, body)
        refuse_unless(service.name == name, "the export's name does not match its key")
        validate_import(service, self._peering)
        self._record_size(name, len(body))

    def _record_size(self, name: str, size: int) -> None:
        self._bytes += size - self._sizes.get(name, 0)
        self._sizes[name] = size


def _decode[M: Message](kind: type[M], body: bytes) -> M:
    try:
        return kind.FromString(body)
    except DecodeError:
        raise InvalidCommand(f"{kind.__name__} does not decode") from None


def _valid_roots(state: State, peering: Peering, trust: ExportedTrust) -> tuple[list[bytes], list[str]]:
    """Returns the roots that belong to the peer's trust domain alone, and what is wrong with the others."""
    roots = trust.roots_der
    if not 0 < len(set(roots)) == len(roots) <= BUNDLE_ROOTS_MAX:
        return [], [f"a peer must send 1 to {BUNDLE_ROOTS_MAX} distinct roots"]
    other_roots = [row.certificate_der for row in state[ROOTS].values()]
    for row in state[PEER_TRUST].values():
        other_roots += row.decode().roots_der if row.peer != peering.name else ()
    # TLS finds an issuer by its subject, so a root with the same subject could hide another domain's root.
    taken = {comparable_subject(x509.load_der_x509_certificate(der)) for der in other_roots}
    valid = []
    problems = []
    for der in roots:
        try:
            refuse_unless(der not in other_roots, "a root is known under another trust domain")
            refuse_unless(
                comparable_subject(_parse_root(peering.trust_domain, der)) not in taken,
                "a root has the subject of another trust domain's root; its cluster must install a chain "
                "with a subject of its own",
            )
            valid.append(der)
        except InvalidCommand as error:
            problems.append(str(error))
    return valid, problems


def _merge_revocations(
    state: State, peering: Peering, sent: ExportedTrust, earlier: ExportedTrust
) -> tuple[list[Revocations.Leaf], list[str]]:
    """Returns the peer's revocations in the order of their expiry, and what is wrong with those left out.

    Earlier ones stay until their certificates expire, because a peer that was restored has forgotten some.
    """
    problems = set()
    leaves = {}
    if len(sent.revocations.leaves) > limits.REVOCATIONS_MAX:
        problems.add(f"more than {limits.REVOCATIONS_MAX} revocations")
    for leaf in sent.revocations.leaves[-limits.REVOCATIONS_MAX :]:
        if leaf.trust_domain != peering.trust_domain:
            problems.add("a revocation is of another trust domain")
        elif not 0 < len(leaf.serial) <= _SERIAL_BYTES_MAX:
            problems.add("a revocation has no valid serial number")
        else:
            leaves[leaf.serial] = leaf
    now_s = settled_ms(state, state.time_ms) / 1000
    for leaf in reversed(earlier.revocations.leaves):
        if leaf.not_after_unix_s > now_s and len(leaves) < limits.REVOCATIONS_MAX:
            leaves.setdefault(leaf.serial, leaf)
    return sorted(leaves.values(), key=lambda leaf: leaf.not_after_unix_s), sorted(problems)


def _parse_root(trust_domain: str, der: bytes) -> x509.Certificate:
    refuse_unless(len(der) <= CERTIFICATE_BYTES_MAX, f"a root is larger than {CERTIFICATE_BYTES_MAX} bytes")
    try:
        root = x509.load_der_x509_certificate(der)
        root.verify_directly_issued_by(root)
        comparable_subject(root)
        is_ca = root.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        names = root.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except _UNREADABLE:
        raise InvalidCommand("a root is not a self-signed certificate of a trust domain") from None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    refuse_unless(is_ca and uris == [f"spiffe://{trust_domain}"], f"a root is not a CA of {trust_domain}")
    return root
