"""A stand-in for `grpc.aio` in pure asyncio, since grpcio's core has its own threads, sockets and clock.

It covers what Weft's RPCs use, and `test_grpc_stand_in.py` holds it and grpcio to one contract. It speaks
only to itself, in the frames of `wire.py`. TLS is real.

These traits of grpcio are left out:

- Channels share no connections, never go idle unless the connection ends, and retry no call.
- Metadata has no size limit and is not validated, and a server tolerates any number of pings.
- The garbage collector cancels no call.
"""

import grpc

from . import client, credentials, server


def install(setattr=setattr):  # noqa: A002  # the name says what to pass
    """Replaces grpcio's servers, channels and credentials. A test passes `monkeypatch.setattr`."""
    setattr(grpc.aio, "server", server.Server)
    setattr(grpc.aio, "secure_channel", client.Channel)
    setattr(grpc.aio, "insecure_channel", client.insecure_channel)
    setattr(grpc, "ssl_channel_credentials", credentials.ChannelCredentials)
    setattr(grpc, "ssl_server_credentials", credentials.fixed_server_credentials)
    setattr(grpc, "ssl_server_certificate_configuration", credentials.CertificateConfiguration)
    setattr(grpc, "dynamic_ssl_server_credentials", credentials.ServerCredentials)
