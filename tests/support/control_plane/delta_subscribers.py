"""Proxies that get only deltas, beside a whole compile that judges them."""

import itertools

from registry.mesh.compile import ProxyCompiler
from registry.push.deltas import DeltaEncoder
from registry.push.fanout import Fanout, Subscriber
from registry.push.queue import new_ticket
from registry.push.session import Session
from weft.mesh_client.session import apply_delta
from weft.pb.mesh.v1.mesh_pb2 import Ack, Delta


class Followers:
    def __init__(self, state, settings):
        self.fanout, self._settings = Fanout(ProxyCompiler(settings), state), settings
        self._encode, self._sessions, self.held = DeltaEncoder(), {}, {}

    def add(self, key, features):
        proxy = Subscriber(key, frozenset(features))
        self._sessions[proxy] = Session({})
        self.held[proxy] = {}
        self.fanout.queue.put(proxy, new_ticket(0, 1, is_urgent=False))
        return proxy

    def advance(self, state, now=0.0):
        touched = [key for key, it in state.moved.items() if it.index > self.fanout.state.index]
        list(self.fanout.advance(state, touched, now))
        self.fanout.start_round(now)

    def push(self, most=None):
        """Returns the delta of each proxy that got one, in order."""
        sent = {}
        for proxy, _ in itertools.islice(iter(self.fanout.queue.pop, None), most):
            if outgoing := self._sessions[proxy].next_delta(self.fanout.resources(proxy), 1):
                delta = sent[proxy] = Delta.FromString(self._encode(outgoing))
                self.held[proxy] = apply_delta(self.held[proxy], delta)
                self._sessions[proxy].on_ack(Ack(nonce=delta.nonce))
        return sent

    def check(self, state):
        self.advance(state)
        self.push()
        for proxy, held in self.held.items():
            assert held == ProxyCompiler(self._settings).resources(state, proxy.key, proxy.features)
