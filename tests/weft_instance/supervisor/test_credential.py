"""What a supervisor does with its credential when servers are down, have moved or are another cluster's."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from tests.support.faults.sick_disk import FAULTS, sick_disk
from tests.support.waiting import until
from weft.api_client.client import ApiClient, ApiError
from weft.identity.credential import Credential, load
from weft.kernel.codes import Code, Coded
from weft.kernel.errors import DataDirProblem, Unavailable
from weft_instance.supervisor.claim import Claim
from weft_instance.supervisor.credential import CredentialFile
from weft_instance.supervisor.instance import Instance

OLD = Credential("dc1/vm1/orders", "o" * 43, "-----BEGIN CERTIFICATE-----", ("10.0.0.1:8502",), "a.consul")
NEW = replace(OLD, secret="n" * 43)
TOKEN_ENDED = ApiError(403, "ACL not found", Coded(Code.TOKEN_UNKNOWN))
NO_SERVERS = ApiError(500, "No known Consul servers")


class Registry:
    """Stands for a `Registration`. `answers` are those to the next registrations."""

    instance, is_local = Instance("orders", "orders"), False
    api = ApiClient("127.0.0.1:1", "given")

    def __init__(self):
        self.answers = [NEW]
        self.absence = self.removal = self.resumption = self.held = None
        self.node_name, self.domain, self.addresses = "vm1", OLD.trust_domain, ()

    def register(self):
        if isinstance(answer := self.answers.pop(0), Exception):
            raise answer
        return answer

    def hold(self, credential):
        self.held = credential

    def resume(self, _port):
        if self.resumption:
            raise self.resumption

    def deregister(self):
        if self.removal:
            raise self.removal

    def detect_outage(self):
        return self.absence

    def fetch_node_name(self):
        return self.node_name

    def trust_domain(self):
        return self.domain

    def server_addresses(self):
        return self.addresses


@pytest.fixture
def registry():
    return Registry()


@pytest.fixture
def kept(registry, tmp_path):
    OLD.write(tmp_path / "credential")
    return CredentialFile(registry, tmp_path / "credential")


async def test_clean_stop_deletes_credential(kept):
    await kept.deregister(is_outage=False)
    assert not kept.path.exists()


@pytest.mark.parametrize("removal", [None, Unavailable("no registry answers")], ids=["agent", "nobody"])
async def test_restart_during_server_outage_reuses_credential(kept, registry, removal):
    registry.absence, registry.removal = NO_SERVERS, removal
    await kept.deregister(is_outage=False)
    await asyncio.wait_for(kept.obtain(), 10)
    assert (kept.is_old, load(kept.path)) == (True, OLD)
    registry.absence = None
    await kept.replace()
    assert (kept.is_old, load(kept.path)) == (False, NEW)


async def test_a_damaged_credential_is_not_used(kept, registry):
    kept.path.write_text("{")
    kept = CredentialFile(registry, kept.path)
    registry.answers = [NO_SERVERS, NEW]
    await kept.obtain()
    assert load(kept.path) == NEW


@pytest.mark.parametrize(("node", "refusal"), [(None, ApiError(409, "a clone")), ("vm2", NO_SERVERS)])
@pytest.mark.parametrize("step", [CredentialFile.obtain, CredentialFile.replace])
async def test_cloned_machine_retries_until_it_gets_its_own_credential(kept, registry, node, refusal, step):
    registry.node_name, registry.answers = node, [refusal, refusal, NEW]
    await step(kept)
    assert load(kept.path) == NEW


async def test_registration_that_a_restore_drops_is_repeated(registry):
    registry.answers = [
        ApiError(404, "instance 'dc1/vm1/orders' is not registered", Coded(Code.NOT_FOUND)),
        NEW,
    ]
    credential = CredentialFile(registry, None)
    await credential.obtain()
    assert (credential.instance_key, registry.answers) == (NEW.instance_key, [])


async def test_rejected_token_raises_with_fix_hint(kept, registry):
    registry.answers = [ApiError(403, "ACL not found")]
    with pytest.raises(ApiError, match="ACL not found; give a token that may register orders"):
        await kept.replace()


@pytest.mark.invariant("revocation")
async def test_outage_after_a_refusal_does_not_bring_the_old_credential_back(kept, registry):
    registry.answers = [ApiError(403, "ACL not found"), NO_SERVERS, NEW]
    with pytest.raises(ApiError):
        await kept.replace()
    await kept.replace()
    assert load(kept.path) == NEW


@pytest.mark.parametrize("step", [CredentialFile.obtain, CredentialFile.replace])
async def test_credential_that_is_in_force_outlives_its_token(kept, registry, step):
    registry.answers = [TOKEN_ENDED]
    await step(kept)
    assert (kept.is_old, registry.held, load(kept.path)) == (False, OLD, OLD)


@pytest.mark.invariant("revocation")
async def test_dead_credential_gives_the_refusal_of_the_token(kept, registry):
    registry.answers = [TOKEN_ENDED, NO_SERVERS, NEW]
    registry.resumption = ApiError(403, "Permission denied")
    with pytest.raises(ApiError, match="ACL not found; give a token"):
        await kept.replace()
    await kept.replace()
    assert registry.held == NEW


async def test_old_credential_is_kept_while_cluster_awaits_restore(kept, registry):
    registry.domain, registry.answers = "empty.consul", [TOKEN_ENDED]
    await kept.obtain()
    assert kept.is_old


@pytest.mark.parametrize(
    ("told", "written"),
    [
        (("10.0.0.9:8502",), ("10.0.0.9:8502",)),
        ((), OLD.registry_addresses),
        (("?",), OLD.registry_addresses),
    ],
)
async def test_server_address_update_keeps_secret(kept, registry, told, written):
    registry.addresses = told
    await kept.refresh_server_addresses()
    assert load(kept.path) == kept.current == replace(OLD, registry_addresses=written)


def test_two_instances_do_not_share_a_state_directory(registry, tmp_path):
    with closing(Claim(registry)) as first, closing(Claim(registry)) as second:
        first.lock_directory(tmp_path / "state")
        with pytest.raises(DataDirProblem, match="its own --state-dir"):
            second.lock_directory(tmp_path / "state")


@pytest.mark.parametrize("fault", FAULTS)
async def test_sidecar_gets_its_credential_although_the_state_directory_is_sick(kept, fault):
    with sick_disk(fault):
        await kept.obtain()
        assert (kept.current, load(kept.path)) == (NEW, OLD)
    await until(lambda: load(kept.path) == NEW)


@pytest.mark.parametrize(("awaits_agent", "expected"), [(True, NEW), (False, OLD)])
async def test_saved_credential_is_used_at_once_unless_the_agent_may_be_starting(
    kept, registry, awaits_agent, expected
):
    refused = Unavailable("no registry answers")
    refused.__cause__ = ConnectionRefusedError()
    registry.is_local, registry.answers = True, [refused, NEW]
    await kept.obtain(awaits_agent=awaits_agent)
    assert load(kept.path) == expected
