"""The identity headers that only Envoy may set, and the filter that drops a caller's at an exposed path."""

from weft.pb.vendor.envoy.v3.core_pb2 import TypedExtensionConfig
from weft.pb.vendor.envoy.v3.header_mutation_pb2 import HeaderMutation
from weft.proxy_rules.filters import authorizer_headers
from weft.proxy_rules.headers import CALLER, header_spellings

from .context import Context
from .header_copies import copier_config
from .messages import pack_any
from .names import EXPOSED_PATHS_FILTER


def reserved_headers(context: Context) -> set[bytes]:
    """The headers that only the proxy and its authorisers may give to the application, at any port."""
    payloads = (
        provider.forward_header.encode() for provider in context.providers.values() if provider.forward_header
    )
    return {CALLER, *payloads, *authorizer_headers(context.intentions)}


def exposed_paths_config(context: Context) -> TypedExtensionConfig:
    """Returns the ECDS config of the filter that drops the reserved headers at exposed paths.

    The listeners of exposed paths are in the static bootstrap, which is written before the header names are
    known.
    """
    names = sorted(spelling.decode() for spelling in header_spellings(reserved_headers(context)))
    config = HeaderMutation(mutations=copier_config({}, names, names).mutations)
    return TypedExtensionConfig(name=EXPOSED_PATHS_FILTER, typed_config=pack_any(config))
