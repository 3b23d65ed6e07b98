"""Stores entries that the API refuses as new, as an older release or another order of writes would."""

from registry.api.connect import config


def accept_flaws(monkeypatch):
    monkeypatch.setattr(config, "refuse_new_flaws", lambda *_: (step for step in ()))


async def store_as_before(shop, monkeypatch, written):
    with monkeypatch.context() as patch:
        accept_flaws(patch)
        await shop.told("PUT", "/v1/config", written)
