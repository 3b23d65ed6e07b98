"""Temporary headers that Envoy's first filter writes for the RBAC rules. The route removes them again.

- The URI of the caller's verified certificate. Envoy's own principal also matches DNS names and the subject,
which a peer's CA may choose freely.
- A copy of each matched header, with its lines joined. Recent versions of Envoy match a header if any one of
its lines matches, but the application may read another line.
- A copy of the path without path parameters, because a servlet container drops them.
"""

from collections.abc import Iterable, Mapping

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import mutation_rules_pb2
from weft.pb.vendor.envoy.v3.header_mutation_pb2 import HeaderMutation, HeaderMutationPerRoute, Mutations
from weft.pb.vendor.envoy.v3.header_to_metadata_pb2 import Config
from weft.pb.vendor.envoy.v3.matcher_pb2 import RegexMatchAndSubstitute, RegexMatcher
from weft.protocol.data_planes import Plane
from weft.proxy_rules.paths import PARAMETERS

from .matching import path_matcher
from .messages import header_option, http_filter

CALLER = "x-weft-peer-uri"
SERIAL = "x-weft-peer-serial"
COPIER = http_filter("envoy.filters.http.header_mutation", HeaderMutation())

BARE_PATH = "x-weft-bare-path"
"""The header that holds the path without parameters and query. It is empty for a path over 8 KiB."""
_TO_BARE = RegexMatchAndSubstitute(pattern=RegexMatcher(regex=PARAMETERS), substitution=r"\1")
_AS_METADATA = Config.KeyValuePair(metadata_namespace="weft", key="path", regex_value_rewrite=_TO_BARE)
PATH_STRIPPING = Config(request_rules=[Config.Rule(header=":path", on_header_present=_AS_METADATA)])
PATH_STRIPPER = http_filter("envoy.filters.http.header_to_metadata", PATH_STRIPPING, disabled=True)


def joined_header_name(name: str) -> str:
    """Returns the name of the copy that joins all values of a header. `host` has only one value."""
    return name if name == "host" else f"x-weft-joined-{name}"


def temporary_headers(intentions: pb.Intentions, limits: Iterable[pb.RateLimit]) -> dict[str, str]:
    """Returns the temporary headers that RBAC and rate limits read, each with its Envoy format string."""
    matches = [permission.match for rule in intentions.rules for permission in rule.permissions]
    read = {header.name for match in matches for header in match.headers}
    reads_path = any(
        path_matcher(Plane.ENVOY, match) for match in (*matches, *(limit.match for limit in limits))
    )
    return {
        **({BARE_PATH: "%DYNAMIC_METADATA(weft:path)%"} if reads_path else {}),
        CALLER: "%DOWNSTREAM_PEER_URI_SAN%",
        SERIAL: "%DOWNSTREAM_PEER_SERIAL%",
        # No escaping is needed: a header name has no double quote, backslash or parenthesis.
        **{joined_header_name(name): f'%CEL(request.headers["{name}"])%' for name in sorted(read - {"host"})},
    }


def copier_config(
    formats: Mapping[str, str], dropped: Iterable[str], trailers: Iterable[str]
) -> HeaderMutationPerRoute:
    """Builds a route's settings for Envoy's header mutation filter, which sets and removes request headers.

    The headers in `formats` overwrite any that the caller sent. `dropped` and `trailers` are removed.
    """
    options = (header_option(name, value, replaces=True) for name, value in formats.items())
    edit = mutation_rules_pb2.HeaderMutation
    mutations = Mutations(
        request_mutations=[
            *(edit(remove=name) for name in dropped),
            *(edit(append=option) for option in options),
        ],
        request_trailers_mutations=[edit(remove=name) for name in trailers],
    )
    return HeaderMutationPerRoute(mutations=mutations)
