"""What `weft doctor` says of the token for all services, of units' tokens, and of refused registrations."""

import pytest

from tests.weft_doctor.findings import told
from tests.weft_doctor.test_queries import levels, sound
from weft.api_client.client import ApiClient
from weft.protocol.server_tokens import MADE_BY_INIT, MADE_BY_SHARE_DIR
from weft_cli.program import run
from weft_cli.units.state import UnitState
from weft_doctor import queries
from weft_doctor.causes import run_checks
from weft_doctor.machine import Machine

__all__ = ["sound"]

FROM_INIT = {"ID": "p", "Name": "any-service", "Description": MADE_BY_INIT}
SELF = "/v1/acl/token/self"
LOCAL = "weft-local:web:00"


def with_services_token(registry, policy=MADE_BY_INIT, token=MADE_BY_INIT):
    held = {"AccessorID": "a1", "Credentials": ["dc1/vm2/web", "service/db"], "Adopted": ["dc1/vm3/api"]}
    registry.answers([FROM_INIT | {"Description": policy}], "/v1/acl/policies")
    registry.answers([{"AccessorID": "a1", "Description": token}], "/v1/acl/tokens")
    registry.answers({"Tokens": [held | {"Sessions": []}]}, "/v1/acl/holdings")


@pytest.mark.parametrize("description", [MADE_BY_INIT, "its replacement"])
def test_token_for_all_services_is_a_problem_with_the_steps_of_the_move(sound, capsys, description):
    with_services_token(sound, token=description)
    assert run(["doctor", "--token=t"]) == 1
    (problem,) = levels(capsys)["problem"]
    assert "a1 (services.token) lets each machine" in problem
    assert "; on vm2: weft doctor; on vm3: weft doctor; on " in problem
    assert "weft acl token delete a1" in problem and "--revoke-credentials" not in problem


@pytest.mark.parametrize(
    "changes",
    [{"policy": MADE_BY_SHARE_DIR}, {"token": MADE_BY_SHARE_DIR}],
    ids=["asked-for", "kept-on-purpose"],
)
def test_token_for_all_services_may_be_no_problem(sound, changes):
    with_services_token(sound, **changes)
    assert run(["doctor", "--token=t"]) == 0


def unit_problems(registry, unit, secret, status=""):
    units = {unit: UnitState(unit, True, True, "active", "running", status=status)}
    port = int(registry.address.rpartition(":")[2])
    machine = Machine("vm1", units, {"http_port": port}, tokens={unit: secret})
    found = run_checks(machine, ApiClient(machine.registry), "", is_given=False)
    return [finding[1:] for finding in told(found) if finding[0] == "problem"]


ADD = "on vm1: weft machine add vm1 web"
STORE = "on vm1: weft machine token web --out /etc/weft/services/web.token"
RESTART = "on vm1: systemctl restart weft-service@web"


@pytest.mark.parametrize(
    ("secret", "answer", "words", "steps"),
    [
        ("", None, "is missing", [ADD, STORE, RESTART]),
        ("t", None, "has been deleted", [ADD, STORE, RESTART]),
        ("t", {"Description": "", "ExpandedPolicies": [FROM_INIT]}, "every service", [ADD, STORE]),
        (LOCAL, None, "of another machine", [ADD, STORE, RESTART]),
        (LOCAL, {"Runs": {"Services": []}}, "the machine's allowlist lacks", [ADD, RESTART]),
    ],
)
def test_unit_with_a_wrong_token_gets_a_local_secret(sound, secret, answer, words, steps):
    sound.answers(answer or b"ACL not found", SELF, status=200 if answer else 403)
    ((text, *remedy),) = unit_problems(sound, "weft-service@web", secret)
    assert words in text and remedy == steps


def test_ended_token_of_a_running_instance_is_replaced_without_a_restart(sound):
    sound.answers(b"ACL not found", SELF, status=403)
    ((text, *remedy),) = unit_problems(sound, "weft-service@web", "t", "in service")
    assert "its next start would fail" in text and remedy == [ADD, STORE]


def test_local_secret_of_a_listed_service_is_no_problem(sound):
    sound.answers({"Runs": {"Services": ["web"]}}, SELF)
    assert unit_problems(sound, "weft-service@web", LOCAL) == []


def test_gateway_is_admitted_by_its_role_and_name(sound):
    ((_, add, *_),) = unit_problems(sound, "weft-gateway@egress", "")
    assert add == "on vm1: weft machine add vm1 --gateway egress=terminating-gateway"


def test_registration_that_the_catalog_lacks_is_named_once(sound, capsys, monkeypatch):
    monkeypatch.setattr(queries, "SYNC_S", 0)
    local = {name: {"ID": name, "Service": name} for name in ("web", "web-sidecar-proxy", "db")}
    sound.answers(local, "/v1/agent/services")
    sound.answers({}, "/v1/catalog/services")
    sound.answers({"Services": {"db": {}}}, "/v1/catalog/node/vm1")
    assert run(["doctor", "--token=t"]) == 1
    (problem,) = levels(capsys)["problem"]
    assert problem.startswith("the servers have not accepted web of vm1")
