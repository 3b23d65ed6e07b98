"""Headers that Envoy's first filter writes for the rules to read. The route removes them again.

Envoy's own principal also matches DNS names and the subject, which a peer's CA may choose freely. So the
rules read the URI of the verified certificate from a header.

Recent versions of Envoy match a header if any one of its lines matches, but the application may read another
line. So the rules read a copy with all lines joined.
"""

from collections.abc import Mapping

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import mutation_rules_pb2
from weft.pb.vendor.envoy.v3.header_mutation_pb2 import HeaderMutation, HeaderMutationPerRoute, Mutations

from .messages import header_option, http_filter

CALLER, SERIAL = "x-weft-peer-uri", "x-weft-peer-serial"
COPIER = http_filter("envoy.filters.http.header_mutation", HeaderMutation())


def joined(name: str) -> str:
    """The header with all the values of `name`. A request has only one host."""
    return name if name == "host" else f"x-weft-joined-{name}"


def copies(intentions: pb.Intentions) -> dict[str, str]:
    """Each header's name and format string."""
    read = {it.name for rule in intentions.rules for said in rule.permissions for it in said.match.headers}
    return {
        CALLER: "%DOWNSTREAM_PEER_URI_SAN%",
        SERIAL: "%DOWNSTREAM_PEER_SERIAL%",
        # A name is a token, so it has no double quote, backslash or parenthesis.
        **{joined(name): f'%CEL(request.headers["{name}"])%' for name in sorted(read - {"host"})},
    }


def copier_config(formats: Mapping[str, str]) -> HeaderMutationPerRoute:
    """Each copy replaces what the caller has sent under its name."""
    options = (header_option(name, value, replaces=True) for name, value in formats.items())
    mutations = [mutation_rules_pb2.HeaderMutation(append=it) for it in options]
    return HeaderMutationPerRoute(mutations=Mutations(request_mutations=mutations))
