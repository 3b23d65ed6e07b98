"""The contract of gRPC that Weft relies on. Each test runs on grpcio and on its stand-in."""

import asyncio
import secrets
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.provider import private_pem
from tests.simulation import grpc_stand_in
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.outgoing.channels import handshake_timeout, open_channel
from weft.pb.agent.v1 import agent_pb2, agent_pb2_grpc

Code = grpc.StatusCode
State = grpc.ChannelConnectivity
NAME = "server.dc1.weft"
METHOD = "/test.Service/Method"
QUICK_BACKOFF = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100))
QUICK_PINGS = (("grpc.keepalive_time_ms", 20), ("grpc.http2.ping_timeout_ms", 20))


class Rig:
    """Starts servers, channels and plain listeners on loopback, and closes them after the test."""

    def __init__(self, stack):
        self._stack = stack

    async def serve(self, behaviour, shape="stream_stream", *, credentials=None, port=0, **settings):
        handler = getattr(grpc, f"{shape}_rpc_method_handler")(behaviour)
        self.server = grpc.aio.server(**settings)
        service = grpc.method_handlers_generic_handler("test.Service", {"Method": handler})
        self.server.add_generic_rpc_handlers((service,))
        return await self.start(self.server, credentials, port)

    async def start(self, server, credentials=None, port=0):
        address = f"127.0.0.1:{port}"
        port = (
            server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
        )
        await server.start()
        self._stack.push_async_callback(server.stop, None)
        return port

    def channel(self, port, *options, credentials=None, gateway=""):
        target = "dns:///peer.tunnel.weft:443" if gateway else f"127.0.0.1:{port}"
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_retries", 0), *options)
        channel = open_channel(target, credentials, options, gateway=gateway)
        self._stack.push_async_callback(channel.close)
        return channel

    def secure_channel(self, port, *material, name=NAME, gateway=""):
        credentials = grpc.ssl_channel_credentials(*material)
        override = ("grpc.ssl_target_name_override", name)
        return self.channel(port, override, credentials=credentials, gateway=gateway)

    async def call(self, behaviour, *options, **arguments):
        """Opens a bidirectional call to a new server."""
        return self.channel(await self.serve(behaviour), *options).stream_stream(METHOD)(**arguments)

    async def listen(self, converse):
        tasks = []

        async def accept(reader, writer):
            tasks.append(asyncio.current_task())
            try:
                with suppress(ConnectionError, asyncio.CancelledError):
                    await converse(reader, writer)
            finally:
                writer.transport.abort()

        async def close():
            listener.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks)

        listener = await asyncio.start_server(accept, "127.0.0.1", 0)
        self._stack.push_async_callback(close)
        return listener.sockets[0].getsockname()[1]


@pytest.fixture(params=["grpcio", "stand_in"])
async def rig(request, monkeypatch):
    if request.param == "stand_in":
        grpc_stand_in.install(monkeypatch.setattr)
    async with AsyncExitStack() as stack:
        yield Rig(stack)


class Relay:
    """Passes bytes on to a port until it is cut. Then it drops them."""

    def __init__(self, port):
        self.is_cut = False
        self._port = port

    async def __call__(self, reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        try:
            await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
        finally:
            far_writer.transport.abort()

    async def _copy(self, reader, writer):
        while data := await reader.read(65536):
            if not self.is_cut:
                writer.write(data)
        if not self.is_cut:
            writer.close()


class Holder:
    """A handler that sends its headers and then waits for its cancellation."""

    def __init__(self):
        self.calls = 0

    async def hold(self, _requests, context):
        self.calls += 1
        try:
            await context.send_initial_metadata(())
            await asyncio.Event().wait()
        finally:
            self.calls -= 1

    async def until_cancelled(self):
        await until(lambda: not self.calls, "the handler is cancelled")


class Authority:
    def __init__(self, issuer=None):
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name.from_rfc4514_string(f"CN={secrets.token_hex(4)}")
        self.pem = (issuer or self)._sign(self._name, self._key, x509.BasicConstraints(True, None), 1)

    def issue(self, name=NAME, days=1):
        """Returns a key and its certificate."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([x509.DNSName(name)])
        return private_pem(key), self._sign(x509.Name.from_rfc4514_string("CN=leaf"), key, names, days)

    def _sign(self, subject, key, extension, days):
        ends = datetime.now(UTC) + timedelta(days=days)
        builder = x509.CertificateBuilder(
            self._name, subject, key.public_key(), 1, ends - timedelta(days=2), ends
        )
        signed = builder.add_extension(extension, critical=False).sign(self._key, hashes.SHA256())
        return signed.public_bytes(Encoding.PEM)


async def echo(requests, _context):
    async for request in requests:
        yield request


async def answer(request, _context):
    return request


async def failure(awaitable):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await awaitable
    return raised.value


async def test_generated_stub_reaches_generated_servicer_through_interceptor(rig):
    seen = []

    class Agents(agent_pb2_grpc.AgentsServicer):
        async def Renew(self, request, context):
            seen.append((request.csr_der, context.peer().rpartition(":")[0], context.code()))
            return agent_pb2.RenewResponse()

    class Interceptor(grpc.aio.ServerInterceptor):
        async def intercept_service(self, continuation, details):
            seen.append((details.method.rpartition("/")[2], dict(details.invocation_metadata)["token"]))
            return await continuation(details) if details.method.endswith("Renew") else None

    server = grpc.aio.server(interceptors=(Interceptor(),))
    agent_pb2_grpc.add_AgentsServicer_to_server(Agents(), server)
    stub = agent_pb2_grpc.AgentsStub(rig.channel(await rig.start(server)))
    response = await stub.Renew(agent_pb2.RenewRequest(csr_der=b"csr"), metadata=[("token", "a")])
    assert response == agent_pb2.RenewResponse()
    assert (await failure(stub.Lease(metadata=[("token", "b")]).read())).code() is Code.UNIMPLEMENTED
    assert seen == [("Renew", "a"), (b"csr", "ipv4:127.0.0.1", None), ("Lease", "b")]


async def test_one_request_gets_a_stream_of_responses(rig):
    async def spell(request, _context):
        for letter in request:
            yield bytes([letter])

    call = rig.channel(await rig.serve(spell, "unary_stream")).unary_stream(METHOD)(b"abc")
    assert [response async for response in call] == [b"a", b"b", b"c"]
    assert await call.code() is Code.OK


async def test_stream_of_requests_gets_one_response(rig):
    async def join(requests, _context):
        return b"".join([request async for request in requests])

    channel = rig.channel(await rig.serve(join, "stream_unary"))
    assert await channel.stream_unary(METHOD)(iter([b"a", b"", b"b"])) == b"ab"


async def test_both_ends_read_until_eof_and_exchange_metadata(rig):
    async def converse(_requests, context):
        await context.send_initial_metadata([("got-bin", dict(context.invocation_metadata())["sent-bin"])])
        while (request := await context.read()) is not grpc.aio.EOF:
            await context.write(request)
        context.set_trailing_metadata([("last", "word")])

    call = await rig.call(converse, metadata=[("sent-bin", b"\xff")])
    assert (await call.initial_metadata()).get("got-bin") == b"\xff"
    await call.write(b"a")
    assert await call.read() == b"a"
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF
    assert tuple(await call.trailing_metadata()) == (("last", "word"),)
    with pytest.raises(asyncio.InvalidStateError):
        await call.write(b"late")
    assert not call.cancel()


async def test_abort_follows_the_responses_with_its_status_and_trailers(rig):
    seen = asyncio.Queue()

    async def refuse(_requests, context):
        await context.write(b"a")
        await context.write(b"b")
        context.set_trailing_metadata([("code", "gone")])
        try:
            await context.abort(Code.NOT_FOUND, "no such thing")
        except grpc.aio.AbortError:
            seen.put_nowait((context.code(), context.details()))
            raise

    call = await rig.call(refuse)
    assert await seen.get() == (Code.NOT_FOUND, "no such thing")
    assert [await call.read(), await call.read()] == [b"a", b"b"]
    error = await failure(call.read())
    assert (error.code(), error.details()) == (Code.NOT_FOUND, "no such thing")
    assert tuple(error.trailing_metadata()) == (("code", "gone"),)


async def test_exception_of_a_handler_is_logged_and_ends_the_call_as_unknown(rig, caplog):
    async def crash(_requests, _context):
        raise ValueError("bug")

    error = await failure((await rig.call(crash)).read())
    assert (error.code(), error.details()) == (Code.UNKNOWN, "Unexpected <class 'ValueError'>: bug")
    assert "Unexpected [ValueError] raised by servicer method" in caplog.text


async def test_call_fails_at_its_deadline(rig):
    call = await rig.call(Holder().hold, timeout=0.02)
    assert (await failure(call.read())).code() is Code.DEADLINE_EXCEEDED


@pytest.mark.parametrize("cause", ["call", "reader", "channel", "channel_after_grace"])
async def test_cancellation_by_the_client_reaches_reader_and_handler(rig, cause):
    holder = Holder()
    channel = rig.channel(await rig.serve(holder.hold))
    call = channel.stream_stream(METHOD)()
    await call.initial_metadata()
    reader = asyncio.create_task(call.read())
    await asyncio.sleep(0)
    if cause.startswith("channel"):
        await channel.close(None if cause == "channel" else 0.01)
    else:
        assert (call if cause == "call" else reader).cancel()
    with pytest.raises(asyncio.CancelledError):
        await reader
    assert call.cancelled()
    await holder.until_cancelled()


async def test_waiting_read_of_a_handler_returns_eof_when_the_client_goes(rig):
    seen = []

    async def listen(_requests, context):
        reading = asyncio.create_task(context.read())
        reading.add_done_callback(lambda _: seen.append(reading.result()))
        await context.send_initial_metadata(())
        await asyncio.Event().wait()

    call = await rig.call(listen)
    await call.initial_metadata()
    call.cancel()
    assert await until(lambda: seen) == [grpc.aio.EOF]


async def test_handler_that_raises_cancelled_error_leaves_its_call_to_the_deadline(rig):
    async def give_up(_requests, _context):
        raise asyncio.CancelledError

    call = await rig.call(give_up, timeout=0.05)
    assert (await failure(call.read())).code() is Code.DEADLINE_EXCEEDED


async def test_closing_channel_lets_a_call_finish_within_the_grace_and_takes_no_more(rig):
    channel = rig.channel(await rig.serve(answer, "unary_unary"))
    method = channel.unary_unary(METHOD)
    call = method(b"a")
    await channel.close(60)
    assert await call == b"a"
    with pytest.raises(grpc.aio.UsageError):
        method(b"b")


@pytest.mark.parametrize("grace", [None, 0.01])
async def test_stopping_server_cancels_handlers_and_fails_their_calls(rig, grace):
    holder = Holder()
    call = await rig.call(holder.hold)
    await call.initial_metadata()
    await rig.server.stop(grace)
    await holder.until_cancelled()
    assert (await failure(call.read())).code() is Code.UNAVAILABLE


async def test_stopping_server_lets_a_call_finish_within_the_grace(rig):
    call = await rig.call(echo)
    await call.write(b"a")
    assert await call.read() == b"a"
    stopping = asyncio.create_task(rig.server.stop(60))
    await call.write(b"b")
    assert await call.read() == b"b"
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF
    await stopping


@pytest.mark.parametrize("end", ["client", "server"])
async def test_message_above_the_receivers_limit_fails_the_call(rig, end):
    limits = {"client": (), "server": (), end: (("grpc.max_receive_message_length", 10),)}
    port = await rig.serve(answer, "unary_unary", options=limits["server"])
    method = rig.channel(port, *limits["client"]).unary_unary(METHOD)
    assert await method(bytes(10)) == bytes(10)
    error = await failure(method(bytes(11)))
    assert error.code() is Code.RESOURCE_EXHAUSTED
    assert "larger than max (11 vs. 10)" in error.details()


async def test_writer_waits_for_a_reader_that_is_behind(rig):
    written = []

    async def flood(_requests, context):
        for number in range(20):
            await context.write(bytes(50_000))
            written.append(number)

    call = await rig.call(flood, ("grpc.http2.bdp_probe", 0))
    await call.initial_metadata()
    await asyncio.sleep(0.02)
    assert len(written) < 5
    assert len([response async for response in call]) == 20


async def test_server_refuses_calls_above_its_maximum(rig):
    method = rig.channel(await rig.serve(Holder().hold, maximum_concurrent_rpcs=1)).stream_stream(METHOD)
    first = method()
    await first.initial_metadata()
    assert (await failure(method().read())).code() is Code.RESOURCE_EXHAUSTED


async def test_call_above_the_streams_of_a_connection_waits_for_its_turn(rig):
    port = await rig.serve(Holder().hold, options=[("grpc.max_concurrent_streams", 1)])
    method = rig.channel(port).stream_stream(METHOD)
    first = method()
    await first.initial_metadata()
    second = method()
    headers = asyncio.create_task(second.initial_metadata())
    assert not (await asyncio.wait([headers], timeout=0.02))[0]
    first.cancel()
    await headers
    assert not second.done()


async def test_port_is_bound_before_the_start_and_only_once(rig):
    first, second = (grpc.aio.server(options=[("grpc.so_reuseport", 0)]) for _ in range(2))
    port = first.add_insecure_port("127.0.0.1:0")
    with pytest.raises(RuntimeError):
        second.add_insecure_port(f"127.0.0.1:{port}")
    await rig.start(first)


async def test_calls_fail_fast_or_wait_while_the_channel_dials_again(rig):
    port = free_port()
    channel = rig.channel(port, *QUICK_BACKOFF)
    method = channel.unary_unary(METHOD)
    assert channel.get_state() is State.IDLE
    error = await failure(method(b"a"))
    assert error.code() is Code.UNAVAILABLE
    assert "Connection refused" in error.details()
    assert channel.get_state() is State.TRANSIENT_FAILURE
    patient = method(b"b", wait_for_ready=True)
    await rig.serve(answer, "unary_unary", port=port)
    assert await patient == b"b"
    assert channel.get_state() is State.READY
    await rig.server.stop(None)
    await until(lambda: channel.get_state() is State.IDLE)


async def test_dial_of_a_silent_listener_times_out(rig):
    port = await rig.listen(lambda reader, _writer: reader.read())
    channel = rig.channel(port, handshake_timeout(0.1), *QUICK_BACKOFF)
    assert (await failure(channel.unary_unary(METHOD)(b""))).code() is Code.UNAVAILABLE
    assert channel.get_state() is State.TRANSIENT_FAILURE


@pytest.mark.parametrize("end", ["client", "server"])
async def test_keepalive_ends_the_calls_of_a_dead_link(rig, end):
    pings = {"client": (), "server": (), end: QUICK_PINGS}
    holder = Holder()
    relay = Relay(await rig.serve(holder.hold, options=pings["server"]))
    call = rig.channel(await rig.listen(relay), *pings["client"]).stream_stream(METHOD)()
    await call.initial_metadata()
    relay.is_cut = True
    if end == "client":
        assert (await failure(call.read())).code() is Code.UNAVAILABLE
    else:
        await holder.until_cancelled()


async def test_handler_sees_the_certificates_of_the_client(rig):
    root, seen = Authority(), {}
    intermediate = Authority(root)
    key, leaf = intermediate.issue("vm1.agent.weft")

    async def identify(request, context):
        seen.update(context.auth_context())
        return request

    credentials = grpc.ssl_server_credentials([root.issue()], root.pem, require_client_auth=True)
    port = await rig.serve(identify, "unary_unary", credentials=credentials)
    await rig.secure_channel(port, root.pem, key, leaf + intermediate.pem).unary_unary(METHOD)(b"")
    assert seen["x509_subject_alternative_name"] == [b"vm1.agent.weft"]
    assert seen["x509_pem_cert"] == [leaf]
    assert seen["x509_pem_cert_chain"] == [intermediate.pem]
    for material in ((), Authority().issue()):
        stranger = rig.secure_channel(port, root.pem, *material)
        assert (await failure(stranger.unary_unary(METHOD)(b""))).code() is Code.UNAVAILABLE


async def test_new_connections_get_the_servers_new_certificate_and_roots(rig):
    old, new = Authority(), Authority()
    fetched = []

    def configuration(root):
        return grpc.ssl_server_certificate_configuration([root.issue()], root.pem)

    def connect(root):
        return rig.secure_channel(port, root.pem, *root.issue()).unary_unary(METHOD)

    credentials = grpc.dynamic_ssl_server_credentials(
        configuration(old), lambda: fetched.pop() if fetched else None, require_client_authentication=True
    )
    port = await rig.serve(answer, "unary_unary", credentials=credentials)
    before = connect(old)
    assert await before(b"a") == b"a"
    fetched.append(configuration(new))
    assert [await method(b"b") for method in (connect(new), connect(new), before)] == [b"b"] * 3
    leftover = rig.secure_channel(port, new.pem, *old.issue())
    assert (await failure(leftover.unary_unary(METHOD)(b""))).code() is Code.UNAVAILABLE


@pytest.mark.parametrize(
    ("name", "days", "is_trusted", "words"),
    [
        (NAME, 1, False, "verif"),
        ("other.weft", 1, True, "verif"),
        (NAME, -1, True, "certificate has expired"),
        (NAME, 3, True, "certificate is not yet valid"),
    ],
)
async def test_details_say_why_the_servers_certificate_is_refused(rig, name, days, is_trusted, words):
    root = Authority()
    port = await rig.serve(echo, credentials=grpc.ssl_server_credentials([root.issue(name, days)]))
    channel = rig.secure_channel(port, (root if is_trusted else Authority()).pem)
    error = await failure(channel.unary_unary(METHOD)(b""))
    assert error.code() is Code.UNAVAILABLE
    assert words in error.details().lower()


@pytest.mark.parametrize(
    ("reply", "words"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "wrong_version"),
        (b"\x15\x03\x03\x00\x02\x02\x31", "alert_access_denied"),
        (b"\x15\x03\x03\x00\x02\x02\x50", "alert_internal_error"),
        (b"\x15\x03\x03\x00\x02\x02\x70", "unrecognized_name"),
    ],
)
async def test_details_name_the_answer_to_a_client_hello_with_sni_and_alpn(rig, reply, words):
    hellos = []

    async def refuse(reader, writer):
        head = await reader.readexactly(5)
        hellos.append(await reader.readexactly(int.from_bytes(head[3:])))
        writer.write(reply)
        await reader.read()

    channel = rig.secure_channel(await rig.listen(refuse), Authority().pem)
    assert words in (await failure(channel.unary_unary(METHOD)(b""))).details().lower()
    assert NAME.encode() in hellos[0]
    assert b"\x02h2" in hellos[0]


async def test_channel_tunnels_through_a_proxy(rig):
    root, requests = Authority(), []
    credentials = grpc.ssl_server_credentials([root.issue()])
    relay = Relay(await rig.serve(answer, "unary_unary", credentials=credentials))

    async def proxy(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await relay(reader, writer)

    channel = rig.secure_channel(0, root.pem, gateway=f"127.0.0.1:{await rig.listen(proxy)}")
    assert await channel.unary_unary(METHOD)(b"a") == b"a"
    assert requests[0].startswith(b"CONNECT peer.tunnel.weft:443 HTTP/1.")
