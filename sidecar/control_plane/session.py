"""The former place of `weft.mesh_client.session`."""

from weft.mesh_client.session import Session as Session
