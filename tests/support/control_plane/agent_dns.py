"""An agent's DNS in front of fake servers."""

import asyncio
import base64
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qs, urlsplit

import dns.flags
import dns.message
import dns.rcode
from multidict import CIMultiDict

from registry.agent.sync.dns import ForwardingResolver, RemoteAnswers
from registry.agent.sync.server_client import ServerResponse
from registry.dns.message import Transport
from registry.dns.resolver import Forward
from registry.errors import NoServers


@dataclass
class FakeServers:
    """Answers with one address, by the token that asks; counts how often it was asked."""

    ttl_s: int = 0
    away: bool = False
    delay_s: float = 0
    status: int = 200
    rcode: dns.rcode.Rcode = dns.rcode.NOERROR
    asked: list[tuple[bytes, str, str]] = field(default_factory=list)

    async def request(self, method: str, target: str, token: str, *, within_s: float) -> ServerResponse:
        query = parse_qs(urlsplit(target).query)
        wire = base64.urlsafe_b64decode(query["dns"][0] + "==")
        self.asked.append((wire, query["transport"][0], token))
        await asyncio.sleep(self.delay_s)
        if self.away:
            raise NoServers("No known Consul servers")
        message = dns.message.from_wire(wire)
        answer = dns.message.make_response(message)
        answer.set_rcode(self.rcode)
        if self.rcode == dns.rcode.NOERROR:
            answer.flags |= dns.flags.AA
            address = f"10.0.0.{len(self.asked)}"
            answer.answer.append(
                dns.rrset.from_text(message.question[0].name, self.ttl_s, "IN", "A", address)
            )
        return ServerResponse(self.status, CIMultiDict(), answer.to_wire())


class Agent:
    def __init__(self, servers: FakeServers, recursors: Any = None) -> None:
        self.now = 1000.0
        self.token = "one"
        self.dns_resolver = ForwardingResolver()
        faked: Any = servers
        self.answers = RemoteAnswers(faked, lambda: self.token, recursors, lambda: self.now)

    async def ask(self, name: str, transport: Transport = Transport.UDP, **how: Any) -> dns.message.Message:
        query = dns.message.make_query(name, "A", **how)
        found = self.dns_resolver.resolve(query.to_wire(), transport)
        assert isinstance(found, Forward)
        answer = dns.message.from_wire(await self.answers.answer(found))
        assert answer.id == query.id
        assert answer.question == query.question
        return answer
