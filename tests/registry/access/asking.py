"""Sends a request with one of the world's tokens."""

from tests.registry.access.judge import Heard
from tests.registry.access.populated_registry import PopulatedRegistry
from tests.registry.access.requests import Ask


async def answer(world: PopulatedRegistry, token: str, asked: Ask) -> Heard:
    secret = world.secrets[token]
    headers = {"X_Consul_Token": secret} if secret else {}
    return Heard(*await world.client.call(asked.method, asked.path, asked.body, **headers))
