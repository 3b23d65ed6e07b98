"""Applies one generated change under a watch, and holds the outcome against what the clients saw."""

from registry.observe.aggregator import RECONNECT_S
from tests.changes.folder import mutations
from tests.changes.working_mesh import BEFORE, DURING, ELECTION_WITHIN_S, STRICT, PeeredSite, running_site

UNDONE_WITHIN_S = 15


def election_of(seed):
    return ("", BEFORE, "", DURING)[seed // 2 % 4]


async def tried(seed, **options):
    """With an odd seed, a scanner begins at the moment of the change."""
    election = election_of(seed)
    async with running_site(seed, PeeredSite, election) as site:
        for text, entries in mutations(site.folder, seed):
            if (await site.plan(entries)).get("Entries"):
                scan = site.scan if seed % 2 else None
                return text, await site.trial(entries, scan, election=election, **options)
    raise AssertionError("no valid change")


async def judged(seed):
    """Returns the change, its trial with and without --strict, and the promise that it breaks, if any.

    A strict watch undoes all that a plain one does, so a harmless change needs no second trial. Only a plain
    watch can begin without a baseline, so it does not wait for one.
    """
    text, strict = await tried(seed, **STRICT)
    plain = None if strict.harm == "none" else (await tried(seed, waits=False))[1]
    is_undone = strict.outcome == "undone"
    limit_s = UNDONE_WITHIN_S + (ELECTION_WITHIN_S + RECONNECT_S) * (election_of(seed) == DURING)
    broken = {
        "undone without harm": strict.harm == "none" and is_undone,
        "not undone in time": strict.harm == "most" and not (is_undone and strict.after_s <= limit_s),
        "exit 0 despite an outage": any(
            it and it.harm == "most" and not it.exit_code for it in (strict, plain)
        ),
        "calls fail after the undo": is_undone and not strict.recovered,
    }
    return text, strict, plain, ", ".join(it for it in broken if broken[it])
