"""Reads the claim tests of a JWT requirement."""

from collections.abc import Sequence

from weft.pb.mesh.v1 import mesh_pb2 as pb

Claim = pb.JwtRequirement.Claim
Provider = pb.JwtRequirement.Provider


def claims_of(provider: Provider) -> Sequence[Claim]:
    """`all_claims` comes from the state files of releases up to 0.5.0."""
    return provider.all_claims or provider.claims
