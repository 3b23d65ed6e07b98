"""TLS to a service outside the mesh, with OpenSSL's own server, which Python's cannot stand in for."""

import asyncio
import subprocess

import pytest

from sidecar.config.gateways import OutsideTls
from sidecar.config.snapshot import Address
from sidecar.gateways.external_dialer import TlsDialer
from tests.support.identity.key_server import KeyServer
from tests.support.processes import Child, free_port
from tests.support.waiting import until


class Uploader(asyncio.Protocol):
    is_paused = False

    def connection_made(self, transport):
        self.transport = transport

    def pause_writing(self):
        self.is_paused = True

    def resume_writing(self):
        self.is_paused = False


@pytest.mark.peer("openssl")
async def test_upload_waits_for_a_renegotiation(tmp_path):
    keys = await KeyServer(tmp_path).start()
    await keys.stop()  # only its certificate is needed
    port = free_port()
    log = tmp_path / "server.log"
    command = ["openssl", "s_server", "-tls1_2", "-cert", keys.trust, "-accept", f"127.0.0.1:{port}"]
    with Child(command, log, stdin=subprocess.PIPE, graceful=False) as server:
        await until(lambda: "ACCEPT" in log.read_text(), "the server listens")
        uploader = Uploader()
        dialer = TlsDialer("files", OutsideTls(keys.trust, "", "", "localhost"), "")
        await dialer.dial(Address("127.0.0.1", port), uploader)
        layer = uploader.transport
        flush = layer.flush

        def upload_after_client_hello():
            del layer.flush
            flush()
            layer.write(b"the body\n")
            pauses.append(uploader.is_paused)

        pauses = []
        layer.flush = upload_after_client_hello
        await until(lambda: "CIPHER is" in log.read_text(), "the handshake is done")
        with server.stdin as keyboard:
            keyboard.write(b"r\n")
            keyboard.flush()
            await until(lambda: "the body" in log.read_text(), "the body arrives")
        assert (pauses, uploader.is_paused) == ([True], False)
        layer.abort()
