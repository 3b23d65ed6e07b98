"""Mutual TLS. Envoy gets its certificates by SDS, and gRPC reads them from files."""

from collections.abc import Iterable

from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import UInt32Value

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import tls_pb2
from weft.pb.vendor.envoy.v3.core_pb2 import TransportSocket
from weft.pb.vendor.envoy.v3.matcher_pb2 import StringMatcher
from weft.protocol.ports import port_to_alpn, split_port

from .messages import ADS, TRUE, pack_any
from .names import CERTIFICATE_PROVIDER, LEAF_SECRET, ROOTS_SECRET, roots_secret

_VERSION = tls_pb2.TlsParameters.TLSv1_3
_FILES = tls_pb2.CertificateProviderPluginInstance(instance_name=CERTIFICATE_PROVIDER)


def envoy_server(alpn: Iterable[str]) -> TransportSocket:
    """Returns Envoy's inbound TLS settings. Session resumption is off: it would admit an expired leaf."""
    common = _envoy_common(alpn, LEAF_SECRET)
    common.validation_context_sds_secret_config.CopyFrom(_sds_config(ROOTS_SECRET))
    context = tls_pb2.DownstreamTlsContext(
        common_tls_context=common,
        require_client_certificate=TRUE,
        disable_stateless_session_resumption=True,
        disable_stateful_session_resumption=True,
    )
    return _transport_socket(context)


def envoy_client(target: pb.Target, leaf_secret: str, *, names_host: bool = False) -> TransportSocket:
    """Returns Envoy's TLS settings for calls to `target`. They accept only the target's identity, signed by
    its own trust domain, so that no other CA can forge it. With `names_host`, the SNI is the `hostname` of
    each endpoint."""
    common = _envoy_common([port_to_alpn(split_port(target.id)[1])], leaf_secret)
    validation = common.combined_validation_context
    validation.validation_context_sds_secret_config.CopyFrom(_sds_config(roots_secret(target.trust_domain)))
    identity = StringMatcher(exact=target.spiffe_id)
    validation.default_validation_context.match_typed_subject_alt_names.add(san_type="URI", matcher=identity)
    context = tls_pb2.UpstreamTlsContext(
        common_tls_context=common, auto_host_sni=names_host, max_session_keys=UInt32Value()
    )
    return _transport_socket(context)


def grpc_server() -> TransportSocket:
    return _transport_socket(
        tls_pb2.DownstreamTlsContext(common_tls_context=_grpc_common(()), require_client_certificate=TRUE)
    )


def grpc_client(targets: Iterable[pb.Target]) -> TransportSocket:
    common = _grpc_common({target.spiffe_id for target in targets})
    return _transport_socket(tls_pb2.UpstreamTlsContext(common_tls_context=common))


def _envoy_common(alpn: Iterable[str], leaf_secret: str) -> tls_pb2.CommonTlsContext:
    return tls_pb2.CommonTlsContext(
        tls_params=tls_pb2.TlsParameters(
            tls_minimum_protocol_version=_VERSION, tls_maximum_protocol_version=_VERSION
        ),
        tls_certificate_sds_secret_configs=[_sds_config(leaf_secret)],
        alpn_protocols=alpn,
    )


def _grpc_common(identities: Iterable[str]) -> tls_pb2.CommonTlsContext:
    validation = tls_pb2.CertificateValidationContext(
        ca_certificate_provider_instance=_FILES,
        match_subject_alt_names=[StringMatcher(exact=identity) for identity in sorted(identities)],
    )
    return tls_pb2.CommonTlsContext(tls_certificate_provider_instance=_FILES, validation_context=validation)


def _sds_config(name: str) -> tls_pb2.SdsSecretConfig:
    return tls_pb2.SdsSecretConfig(name=name, sds_config=ADS)


def _transport_socket(context: Message) -> TransportSocket:
    return TransportSocket(name="envoy.transport_sockets.tls", typed_config=pack_any(context))
