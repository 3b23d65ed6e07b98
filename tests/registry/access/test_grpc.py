"""The access matrix of gRPC: every method, asked with tokens, credentials, certificates and server proofs."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from itertools import product
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from registry.rpc.permission import RULES
from tests.registry.access.grpc_requests import AGENTS, REQUESTS, TOKEN_KEY, credential
from tests.registry.access.judge import Heard, Judge
from tests.registry.access.populated_registry import GONE, TOKENS, PopulatedRegistry, filled
from tests.registry.access.requests import SERVICE_WRITE, Ask
from tests.registry.access.rights import Rules
from tests.support.control_plane.enrolment import channel as with_certificate
from tests.support.control_plane.grpc_calls import Code, call
from weft.identity.credential import METADATA_KEY as CREDENTIAL_KEY


def test_access_matrix_covers_every_grpc_method() -> None:
    forgotten = RULES.keys() - REQUESTS.keys()
    assert not forgotten, "give each a request in tests/registry/access/test_grpc.py"


PROVEN: Mapping[str, Rules] = {
    "credential of amber": {"credential": "read"},
    "certificate of an agent": {"certificate": "read", "node": {"amber-vm": {"policy": "write"}}},
    "proof of a server": {"server": "read"},
    **{name: {} for name in ("withdrawn credential", "guessed credential", "half a credential")},
    **{name: {} for name in ("guessed proof", "certificate of a service")},
}
"""Who proves itself otherwise than by a token, or says so. Where a token is asked for, it is anonymous."""


class Caller(NamedTuple):
    name: str
    channel: grpc.aio.Channel
    metadata: tuple[tuple[str, str], ...] = ()


@asynccontextmanager
async def callers(world: PopulatedRegistry) -> AsyncIterator[list[Caller]]:
    """All of TOKENS, GONE and PROVEN, and some who only say that they are one of these."""
    client = world.client
    minted = [await credential(client, colour) for colour in ("cobalt", "amber", "amber")]
    _, withdrawn, proven = minted  # of one instance the newest is in force
    leaf = await world.write("GET", "/v1/agent/connect/ca/leaf/amber-svc")
    member = world.members["amber-vm"]
    async with (
        client.channel() as line,
        with_certificate(client, member.key_pem, member.chain_pem) as of_agent,
        with_certificate(client, leaf["PrivateKeyPEM"], leaf["CertPEM"]) as of_service,
    ):
        secrets = {name: world.secrets[name] for name in (*TOKENS, *GONE)}
        yield [
            *(Caller(name, line, ((TOKEN_KEY, it),) if it else ()) for name, it in secrets.items()),
            Caller("credential of amber", line, (proven.metadata(),)),
            Caller("withdrawn credential", line, (withdrawn.metadata(),)),
            Caller(
                "guessed credential", line, ((CREDENTIAL_KEY, f"{proven.instance_key} {withdrawn.secret}"),)
            ),
            Caller("half a credential", line, ((CREDENTIAL_KEY, proven.secret),)),
            Caller("proof of a server", line, (client.registry.aggregator._proof.metadata(),)),
            Caller("guessed proof", line, (("weft-server", "x" * 64),)),
            Caller("certificate of an agent", of_agent),
            Caller("certificate of a service", of_service),
        ]


STATUS = {Code.OK: 200, Code.PERMISSION_DENIED: 403, Code.UNAUTHENTICATED: 401, Code.UNIMPLEMENTED: 401}
"""As the judge has it. What is not served on a port is out of reach there."""


@pytest.mark.invariant("rights")
@pytest.mark.parametrize("default_allow", [False, True], ids=["deny", "allow"])
@pytest.mark.system
async def test_every_grpc_method_enforces_caller_permissions(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], default_allow: bool
) -> None:
    async with filled(tmp_path, default_allow=default_allow) as world, callers(world) as who:
        judge, count = Judge(world, {**TOKENS, **PROVEN}), 0
        for path, colour, caller in product(REQUESTS, ("amber", "cobalt"), who):
            if "certificate" in caller.name and not path.startswith(AGENTS):
                continue  # its port serves nothing else
            needs, request = REQUESTS[path]
            before, sent = world.state, request(colour)
            told = await call(caller.channel, path, sent, *caller.metadata)
            # What belongs to amber, or is called by it, is told to its own instances.
            says = "" if needs == SERVICE_WRITE else " ".join(world.words_but("cobalt"))
            asked = Ask(
                "CALL", path, needs.replace("~", colour), str(sent)[:80], says=says, whole="server:read"
            )
            heard = Heard(STATUS.get(told.code, 500), {}, f"{told}".encode())
            judge.judge(caller.name, asked, heard, before, world.state)
            count += 1
            if world.state is not before:
                world.put_back(before)
    with capsys.disabled():
        print(f"\n{len(REQUESTS)} methods, {len(who)} callers: {count} calls")
    assert not judge.verdict, judge.verdict
