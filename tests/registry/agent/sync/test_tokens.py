"""What services were registered with: kept over restarts, and written no more often than it changes."""

import json
import stat
from pathlib import Path

import pytest

from registry.agent.sync.tokens import FILE, TokenStore
from registry.identity.agent_tokens import key_for_check
from registry.local_services.service_definition import NodeRef
from tests.support.control_plane.definitions import read_definitions
from tests.support.faults.sick_disk import sick_disk
from weft.kernel.errors import ConfigError
from weft.kernel.saver import saver_of

IDS = [f"web-{number}" for number in range(20)]
TEXT = json.dumps({"services": [{"name": it, "port": 1, "token": f"of-{it}"} for it in IDS[1:]]})
OTHER = json.dumps({"service": {"name": IDS[0], "port": 1}})


def test_hidden_placeholder_is_rejected_as_agent_token(tmp_path: Path) -> None:
    for kind in ("agent", "default"):
        with pytest.raises(ConfigError, match=f"{kind} token: <hidden> is a placeholder"):
            TokenStore(tmp_path, {kind: "<hidden>"}, lambda: IDS)
    assert TokenStore(tmp_path, {"default": "anonymous"}, lambda: IDS).get("default") == "anonymous"


async def test_definition_file_tokens_are_saved_once(tmp_path: Path) -> None:
    defined = read_definitions([("a.json", TEXT), ("b.json", OTHER)], NodeRef("n1", "dc1")).services
    kept = TokenStore(tmp_path, {"config_file_service_registration": "of-files"}, lambda: IDS)
    await kept.save_file_tokens(defined)
    await saver_of(tmp_path).flush()
    with sick_disk("full"):
        await kept.save_file_tokens(defined)
        assert not await saver_of(tmp_path).flush(), "nothing is new"
    again = TokenStore(tmp_path, {}, lambda: IDS)
    assert [again.token_for_service(it) for it in IDS] == ["of-files", *(f"of-{it}" for it in IDS[1:])]
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600


async def test_prune_drops_all_that_is_saved_about_what_is_gone(tmp_path: Path) -> None:
    alive = {"web", "db", key_for_check("web"), key_for_check("db")}
    kept = TokenStore(tmp_path, {}, lambda: alive)
    for key in sorted(alive):
        await kept.save_service_token(key, "secret", is_local=False)
    for key in ("web", "db"):
        await kept.save_credential_digest(key, "digest")
        kept.mark_recorded([key])
    await saver_of(tmp_path).flush()
    before = json.loads((tmp_path / FILE).read_text())["services"]
    with sick_disk("full"):
        kept.expect_removals()
        await kept.prune()
        assert not await saver_of(tmp_path).flush(), "nothing is gone"
    alive -= {"web", key_for_check("db")}
    await kept.prune()
    assert kept.credential_digest("web"), "a series of new registrations does not search each time"
    kept.expect_removals()
    await kept.prune()
    await saver_of(tmp_path).flush()
    after = json.loads((tmp_path / FILE).read_text())["services"]
    assert (len(before), len(after)) == (12, 6)
    assert after.keys() == {key for key in before if key.endswith("db") != ("check" in key)}
