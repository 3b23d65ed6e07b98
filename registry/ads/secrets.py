"""A proxy's leaf and trust bundles as SDS resources. Sans-IO."""

from collections.abc import Iterable

from ca.bundle import chain_to_pem
from weft.pb.mesh.v1.mesh_pb2 import TrustBundle
from weft.pb.vendor.envoy.v3 import tls_pb2 as pb
from weft.pb.vendor.envoy.v3.core_pb2 import DataSource

from ..xds.contract import OWN_ROOTS_SECRET
from ..xds.names import LEAF_SECRET, ROOTS_SECRET, caller_leaf_secret, roots_secret


def build_secrets(
    chain_pem: bytes, key_pem: bytes, bundles: Iterable[TrustBundle], own: str, generation: str
) -> dict[str, bytes]:
    """Returns the proxy's serialised SDS secrets by name. `own` is the proxy's trust domain."""
    roots = {
        bundle.trust_domain: DataSource(inline_bytes=chain_to_pem(bundle.roots_der)) for bundle in bundles
    }
    leaf = pb.TlsCertificate(
        certificate_chain=DataSource(inline_bytes=chain_pem), private_key=DataSource(inline_bytes=key_pem)
    )
    secrets = [
        pb.Secret(name=LEAF_SECRET, tls_certificate=leaf),
        pb.Secret(name=caller_leaf_secret(generation), tls_certificate=leaf),
        _spiffe_validator_secret(roots),
        *(_roots_secret(roots_secret(domain), pem) for domain, pem in roots.items()),
    ]
    if own in roots:
        secrets.append(_roots_secret(OWN_ROOTS_SECRET, roots[own]))
    return {secret.name: secret.SerializeToString() for secret in secrets}


def is_mesh_secret(name: str) -> bool:
    return name.partition("/")[0] in (LEAF_SECRET, ROOTS_SECRET, OWN_ROOTS_SECRET)


def _roots_secret(name: str, roots: DataSource) -> pb.Secret:
    return pb.Secret(name=name, validation_context=pb.CertificateValidationContext(trusted_ca=roots))


def _spiffe_validator_secret(roots: dict[str, DataSource]) -> pb.Secret:
    """Returns a secret that binds each root to its trust domain, so that no CA can forge another's ids."""
    config = pb.SPIFFECertValidatorConfig()
    for domain in sorted(roots):
        config.trust_domains.add(name=domain, trust_bundle=roots[domain])
    secret = pb.Secret(name=ROOTS_SECRET)
    validator = secret.validation_context.custom_validator_config
    validator.name = "envoy.tls.cert_validator.spiffe"
    validator.typed_config.Pack(config)
    return secret
