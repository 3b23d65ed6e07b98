"""Which tests run twice: at a server, and through an agent (`-k through_agent`, in the system or long tier).

Every asynchronous test below FOLDERS does, unless it is below UI or SERVER_ONLY gives a reason.
In the second pass, the client of `running_registry` calls an agent whose node is n1.
The server's node is then `client.registry.node`.
"""

import inspect
import re

import pytest

FOLDERS = ("tests/registry/api/", "tests/registry/local_services/", "tests/interop/test_consul_api.py")
UI = "tests/registry/api/ui/"
THROUGH_AGENT = "through_agent"
FORWARDED = tuple(f"tests/registry/api/{it}/" for it in ("changes", "connect", "mesh"))
"""An agent only passes most of these calls on.

So their second pass is long, unless the test guards an invariant or its id is GUARDING.
"""
GUARDING = re.compile("acl|right|token|permission|denied|test_apply.py|test_tap.py")

SERVER_ONLY = {
    "it calls the prober, and no registry": ("test_several_addresses.py", "test_http_probe.py"),
    "it builds its own prober or runner": (
        "test_absent_definitions.py",
        "test_definitions_reload.py",
        "test_shortage.py",
    ),
    "it reads a server's audit log, sets its limits, or needs its cache of encoded reads": (
        "test_audit.py",
        "test_limits.py",
        "test_repeated_reads.py",
    ),
    "it reads metrics that only a server has": (
        "test_monitor.py::test_metrics_stream_emits_json_lines",
        "test_node.py::test_agent_serves_version_host_and_metrics",
    ),
    "it drives the server's own checks, or reads their definitions, which an agent keeps to itself": (
        "test_alias_permissions.py::test_server_runs_alias_check_with_registration_token",
        "test_remote_check_policy.py::test_remotely_registered_sidecar_is_probed_at_node_address",
        "test_runner.py::test_a_changed_check_is_probed",
        "test_runner.py::test_sidecar_check_seldom_connects",
        "test_runner.py::test_service_is_deregistered_after_staying_critical_past_timeout",
        "test_runner.py::test_check_runner_corrects_stale_status_written_by_reregistration",
        "test_runner.py::test_ttl_that_expired_during_downtime_is_critical_on_start",
        "test_runner.py::test_downtime_leaves_a_ttl_check_unknown_for_one_ttl",
        "test_runner.py::test_check_probes_run_together_when_few_and_are_staggered_when_many",
    ),
    "it takes the node of the server's gRPC port for that of the HTTP port": (
        "test_tap.py::test_tapped_requests_reach_client_up_to_limit",
        "test_token_holders.py::test_token_deletion_lists_and_revokes_only_credentials_it_minted",
    ),
    "it expects exact lists of nodes, members or tokens, and the agent adds one to each": (
        "test_privilege_escalation.py::test_configured_management_token_disables_bootstrap",
        "test_consul_clients.py::test_server_id_and_address_agree_across_endpoints",
        "test_consul_clients.py::test_token_endpoints_match_consul_client_expectations",
        "test_enrolment.py",
        "test_filter.py::test_list_endpoints_apply_filter[/v1/agent/members",
        "test_filter.py::test_list_endpoints_apply_filter[/v1/catalog/nodes",
        "test_filter.py::test_list_endpoints_apply_filter[/v1/health/state",
        "test_legacy_endpoints.py::test_usage_counts_nodes_and_instances",
        "test_operator.py::test_operator_endpoints_describe_single_server_cluster",
        "test_py_consul.py::test_py_consul_raises_expected_exceptions",
        "test_acl_filtering.py::test_near_sort_does_not_reveal_hidden_node_position",
        "test_txn.py::test_py_consul_can_run_transactions_and_write_the_catalog",
    ),
    "it restores into an unused cluster, and a cluster with an agent is in use": (
        "test_operator.py::test_restore_into_new_server_keeps_its_server_id",
    ),
    "an agent takes tokens before its servers enable ACLs": (
        "test_node.py::test_setting_agent_token_returns_401_when_acls_are_disabled",
    ),
    "only an agent itself knows its build, and it has no Raft statistics": (
        "test_consul_clients.py::test_responses_match_py_consul_expectations",
    ),
    "it closes the server under a parked query, and the agent then tries other servers": (
        "test_blocking.py::test_blocking_query_ends_on_shutdown",
    ),
    "it plays the leader's clock, and test_apply.py takes the same routes through an agent": (
        "test_forecast.py",
        "test_watch.py",
    ),
    "it plays an agent, whose header a real one does not pass on": (
        "test_flaws.py::test_catalog_refuses_such_a_registration_unless_an_agent_has_accepted_it",
    ),
    "it takes as long as all other tests of the pass together": ("test_openapi_fuzz.py",),
}
"""By reason: how the ids of tests begin, without their folder."""

_LEFT_OUT = tuple(it for names in SERVER_ONLY.values() for it in names)


def parametrize(metafunc: pytest.Metafunc) -> None:
    test, is_async = metafunc.definition.nodeid, inspect.iscoroutinefunction(metafunc.function)
    if test.startswith(FOLDERS) and not test.startswith(UI) and is_async:
        is_guarding = metafunc.definition.get_closest_marker("invariant") or GUARDING.search(test)
        is_long = test.startswith(FORWARDED) and not is_guarding
        second = pytest.param(
            True, id=THROUGH_AGENT, marks=pytest.mark.long if is_long else pytest.mark.system
        )
        metafunc.parametrize("door", [pytest.param(False, id="at_server"), second], indirect=True)


def is_left_out(item: pytest.Item) -> bool:
    name = f"{item.path.name}::{item.name}"
    return THROUGH_AGENT in item.name and name.replace(f"{THROUGH_AGENT}-", "").startswith(_LEFT_OUT)
