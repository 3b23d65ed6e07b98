"""Stores an agent's membership in one file of mode 0600, which is replaced atomically.

A second file holds the key of a join in progress. If the agent crashes before it saves the response, only
that key can redeem the token again.
"""

from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Self

import orjson
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ca.bundle import chain_to_pem, der_to_pem
from ca.provider import FileKey, private_pem
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, WeftError
from weft.kernel.files import read_private, write_private
from weft.kernel.presence import exists
from weft.kernel.saver import saver_of
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.node_names import to_node_name
from weft.protocol.server_roots import may_follow

from ...identity.join_text import root_pins
from .errors import MembershipDamaged

FILE = "membership.json"
PENDING_KEY = "joining.key"


@dataclass(frozen=True, slots=True)
class Membership:
    """An agent's credentials and servers. Times are Unix seconds, and addresses are host:port."""

    node: str
    datacenter: str
    trust_domain: str
    key_pem: str = field(repr=False)
    chain_pem: str = field(repr=False)
    not_before_s: int
    not_after_s: int
    signing_key_id: str  # the key id of the signing root, in hex
    roots_pem: str = field(repr=False)  # the trust domain's roots
    registry_ca_pem: str = field(repr=False)
    agent_addresses: tuple[str, ...]
    https_addresses: tuple[str, ...]
    grpc_addresses: tuple[str, ...] = ()
    acl_accessor_id: str = ""
    acl_secret: str = field(default="", repr=False)
    retired_pins: tuple[
        str, ...
    ] = ()  # of the servers' former roots, in hex; an old join token still pins one

    @property
    def chain_der(self) -> list[bytes]:
        chain = x509.load_pem_x509_certificates(self.chain_pem.encode())
        return [certificate.public_bytes(serialization.Encoding.DER) for certificate in chain]

    def has_name(self, name: str) -> bool:
        """Whether an agent with this `--node-name` is this node. "" matches any node."""
        return not name or self.node in (name, to_node_name(name))

    def after(self, before: Membership) -> Self:
        """Returns this membership with the roots that were retired up to it."""
        dropped = before._pins() if may_follow(before.registry_ca_pem, self.registry_ca_pem) else set()
        return replace(self, retired_pins=tuple(sorted({*before.retired_pins, *dropped} - self._pins())))

    def _pins(self) -> set[str]:
        return {pin.hex() for pin in root_pins(self.registry_ca_pem)}

    def to_json(self) -> bytes:
        fields = asdict(self)
        if not self.retired_pins:  # so that a rollback can read the file
            del fields["retired_pins"]
        return orjson.dumps(fields)

    @classmethod
    def from_response(
        cls, node: str, key: ec.EllipticCurvePrivateKey, answer: pb.JoinResponse | pb.RenewResponse
    ) -> Self:
        """Builds a membership from a server's response. Raises WeftError if a certificate is unreadable."""
        certificate = answer.certificate
        cluster = answer.cluster
        joined = answer if isinstance(answer, pb.JoinResponse) else pb.JoinResponse()
        return cls(
            node=node,
            datacenter=cluster.datacenter,
            trust_domain=cluster.trust_domain,
            key_pem=private_pem(key).decode(),
            chain_pem=chain_to_pem(certificate.chain_der).decode(),
            not_before_s=certificate.not_before_unix_s,
            not_after_s=certificate.not_after_unix_s,
            signing_key_id=certificate.signing_key_id.hex(),
            roots_pem="".join(map(der_to_pem, cluster.roots_der)),
            registry_ca_pem=cluster.registry_ca_pem,
            agent_addresses=tuple(cluster.agent_addresses),
            https_addresses=tuple(cluster.https_addresses),
            grpc_addresses=tuple(cluster.grpc_addresses),
            acl_accessor_id=joined.acl_accessor_id,
            acl_secret=joined.acl_secret,
        )


class MembershipFiles:
    """Reads and writes the membership files in `directory`, which must exist."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE
        self._pending = directory / PENDING_KEY

    def load(self, node: str) -> Membership | None:
        """Returns the stored membership of `node`, or None before the first join. An empty `node` matches any
        node. Raises MembershipDamaged."""
        if not exists(self._path):
            return None
        try:
            fields = orjson.loads(read_private(self._path, "membership"))
            lists = {name: tuple(value) for name, value in fields.items() if isinstance(value, list)}
            stored = Membership(**(fields | lists))
            serialization.load_pem_private_key(stored.key_pem.encode(), password=None)
            x509.load_pem_x509_certificates(f"{stored.chain_pem}{stored.registry_ca_pem}".encode())
        except ConfigError as error:
            raise MembershipDamaged(str(error)) from None
        except ValueError, TypeError, AttributeError:
            # Hide the original exception, which may quote secrets from the file.
            raise MembershipDamaged(
                f"{self._path}: is damaged; remove it, and join with a new token"
            ).with_code(Code.MEMBERSHIP_DAMAGED) from None
        if not stored.has_name(node):
            raise MembershipDamaged(
                f"{self._path}: is of node {stored.node}, not of {node}; use that name, or another directory"
            ).with_code(Code.WRONG_NODE_NAME)
        return stored

    def save(self, membership: Membership) -> None:
        """Writes the membership to its file, which only the owner can read. Raises EnvironmentProblem."""
        write_private(self._path, membership.to_json())

    def save_joined(self, membership: Membership) -> None:
        """Saves the membership, and deletes the pending key. Raises EnvironmentProblem."""
        self.save(membership)
        self._pending.unlink(missing_ok=True)

    def save_later(self, membership: Membership) -> None:
        """Saves the membership in the background, without waiting for the disk.

        So the agent keeps its lease even if the disk is full or hangs.
        """
        saver_of(self._path.parent).save(self._path, membership.to_json())

    @property
    def is_saved(self) -> bool:
        return saver_of(self._path.parent).is_saved(self._path)

    async def save_rejoined(self, membership: Membership) -> None:
        """Saves the membership of a running agent that has joined again, and deletes the pending key.

        Unlike `save_joined`, it writes off the event loop. The pending key stays if the membership cannot be
        written.
        """
        self.save_later(membership)
        if not await (saver := saver_of(self._path.parent)).flush():
            saver.save(self._pending, None)
            await saver.flush()

    def pending_key(self) -> ec.EllipticCurvePrivateKey:
        """Returns the key for joining, which stays the same until `save_joined`. Raises WeftError."""
        try:
            return FileKey(self._pending).key()
        except WeftError as error:
            raise MembershipDamaged(f"{error}; or remove the file, and join with a new token") from error
