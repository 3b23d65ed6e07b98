"""Applies one generated change under a watch, and holds the outcome against what the clients saw."""

import orjson

from tests.changes.folder import mutations
from tests.changes.site import STRICT, running_site

UNDONE_WITHIN_S = 15


async def tried(seed, options):
    """With an odd seed, a scanner begins at the moment of the change."""
    async with running_site(seed) as site:
        for text, entries in mutations(site.folder, seed):
            body = {"Entries": entries, "Owner": "git", "Prune": True}
            status, *_, plan = await site.client.call("POST", "/v1/mesh/plan", body)
            assert status == 200, plan
            if orjson.loads(plan).get("Entries"):
                return text, await site.trial(entries, site.scan if seed % 2 else None, **options)
    raise AssertionError("no valid change")


async def judged(seed):
    """Returns the change, its trial with and without --strict, and the promise that it breaks, if any.

    A strict watch undoes all that a plain one does, so a harmless change needs no second trial.
    """
    text, strict = await tried(seed, STRICT)
    plain = None if strict.harm == "none" else (await tried(seed, {}))[1]
    is_undone = strict.outcome == "undone"
    broken = {
        "undone without harm": strict.harm == "none" and is_undone,
        "not undone in time": strict.harm == "most" and not (is_undone and strict.after_s <= UNDONE_WITHIN_S),
        "good despite an outage": plain and plain.harm == "most" and plain.outcome == "good",
        "calls fail after the undo": is_undone and not strict.recovered,
    }
    return text, strict, plain, ", ".join(it for it in broken if broken[it])
