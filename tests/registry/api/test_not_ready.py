"""The API says "No cluster leader" where there is none, and otherwise the real cause."""

from unittest.mock import PropertyMock, patch

import pytest

from registry.api.http.respond import error_reply
from registry.errors import NotReady, RetryLater, TryAnotherServer
from registry.identity.admission import Admission
from registry.raft.errors import Busy, NotLeader
from registry.replica.etcd.errors import EtcdDenied
from registry.replica.leader_service import Overloaded
from tests.support.control_plane.registry import running_registry
from weft.kernel.codes import HEADER, Code


@pytest.mark.parametrize("error", [NotReady("the leader does not answer"), NotLeader("")])
def test_missing_leader_is_reported_in_consuls_words(error):
    reply = error_reply(error)
    assert (reply.status, reply.body, reply.headers[HEADER]) == (500, b"No cluster leader", Code.NO_LEADER)


@pytest.mark.parametrize("kind", [RetryLater, Busy, Overloaded])
def test_leaders_refusal_is_reported_as_it_is_and_sends_no_agent_elsewhere(kind):
    reply = error_reply(kind("the cause"))
    assert (reply.status, reply.body, reply.headers[HEADER]) == (500, b"the cause", Code.OTHER)


@pytest.mark.parametrize("kind", [TryAnotherServer, EtcdDenied])
def test_fault_of_one_server_is_named_and_agents_of_every_version_try_another(kind):
    reply = error_reply(kind("the cause"))
    assert reply.body.startswith(b"the cause")
    assert (reply.status, reply.headers[HEADER]) == (500, Code.NO_LEADER)
    assert b"No cluster leader" in reply.body  # what agents up to 0.3.0 look for


async def test_server_that_lags_behind_its_leader_says_so():
    async with running_registry() as client:
        with patch.object(Admission, "is_behind", PropertyMock(return_value=True), create=True):
            status, _, body = await client.call("GET", "/v1/operator/raft/configuration")
        assert status == 500
        assert body.startswith(b"this server has fallen behind the leader")
