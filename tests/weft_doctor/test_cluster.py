"""What `weft doctor` concludes from the answers of several servers."""

from dataclasses import replace
from datetime import timedelta

import pytest

from tests.weft_doctor.findings import HERE, NOW, told
from weft.host.disk import Space
from weft_doctor import cluster, servers
from weft_doctor.cluster import MIB, Reachability, Server, check_load

VOTERS = tuple(f"10.0.0.{it}:8300" for it in (1, 2, 3))
S1, S2, S3 = (
    Server(f"10.0.0.{it}:8501", f"s{it}", leader=VOTERS[1], voters=VOTERS, trust_domain="a")
    for it in (1, 2, 3)
)
ALONE = replace(S1, leader=VOTERS[0], voters=VOTERS[:1])


def gone(server: Server, reach: Reachability = Reachability.SILENT) -> Server:
    return Server(server.address, server.name, reach)


@pytest.mark.parametrize(
    ("ahead_s", "level", "words", "machines"),
    [
        ((1, 0, -1), "ok", "agree", []),
        ((20, 0, 0), "note", "the clock of s1 is 20 s fast", ["s1"]),
        ((0, -7200, 0), "problem", "the clock of s2 is 2 hours slow", ["s2"]),
        ((-345600,) * 3, "problem", "the clock of vm9 is 4 days fast", ["vm9"]),
        ((61,), "problem", "the clocks of vm9, s1 differ by 61 s", ["vm9", "s1"]),
    ],
)
def test_skewed_clock_is_identified_by_comparison_with_majority(ahead_s, level, words, machines) -> None:
    servers = [replace(it, ahead_s=seconds) for it, seconds in zip((S1, S2, S3), ahead_s, strict=False)]
    (found,) = cluster.check_clocks("vm9", servers)
    assert (found.level, [it.machine for it in found.remedy]) == (level, machines)
    assert words in found.text


def test_clock_skew_fix_uses_date_command_if_ntp_is_unavailable() -> None:
    (found,) = cluster.check_clocks("vm9", [replace(S1, ahead_s=7200), S2, S3])
    assert found.remedy[0].command == "timedatectl set-ntp true || date --set='-7200 seconds'"
    (found,) = cluster.check_clocks("s1", [replace(S1, is_here=True), S2, replace(S3, ahead_s=7200)])
    assert found.remedy[0].command == "timedatectl set-ntp true", "two clocks may be wrong together"


@pytest.mark.parametrize(("ahead_days", "level"), [(-30, "ok"), (4, "problem")])
def test_raft_log_timestamp_is_reported_only_when_in_future(ahead_days: int, level: str) -> None:
    server = replace(S1, condition={"LogTime": (NOW + timedelta(days=ahead_days)).isoformat()})
    assert [it.level for it in cluster.check_log_time([server], NOW, HERE)] == [level]


@pytest.mark.parametrize(
    ("free", "total", "level"),
    [(0, 9000, "problem"), (500, 9000, "note"), (2000, 90_000, "ok"), (40, 50, "ok")],
)
def test_low_disk_space_is_reported(free: int, total: int, level: str) -> None:
    assert cluster.check_disk("s1", "/data", Space(free * MIB, total * MIB)).level == level


@pytest.mark.parametrize(
    ("servers", "strays"),
    [
        ([S1, S2, S3], []),
        ([Server(S1.address, "s1"), S2, S3], []),  # it waits to join
        ([replace(S1, leader=""), S2, S3], []),
        ([replace(ALONE, trust_domain="b"), S2, S3], ["s1"]),
        (
            [replace(ALONE, trust_domain="b"), replace(S2, leader="")],
            ["s1"],
        ),  # the empty one, though it leads
        (
            [replace(ALONE, trust_domain="b"), *(replace(it, has_unknown_root=True) for it in (S2, S3))],
            ["s1"],
        ),
        ([ALONE, replace(S2, leader="")], ["s2"]),  # s1 was recovered
        ([ALONE, replace(S3, voters=VOTERS[1:], trust_domain="b")], []),  # it has taken a former address
        ([ALONE, S2, S3], ["s1"]),  # and should not have been
    ],
)
def test_servers_belonging_to_different_cluster_are_identified(
    servers: list[Server], strays: list[str]
) -> None:
    assert [it.name for it in cluster.split_by_cluster(servers)[1]] == strays


def test_doctor_suggests_no_fix_when_restored_and_original_clusters_both_run() -> None:
    (found,) = cluster.check_split_cluster([S2, S3], [ALONE], HERE)
    assert ("choose the one" in found.text, found.remedy) == (True, ())


OLD, NEW = {"trustDomain": "a"}, {"trustDomain": "a", "branch": "b", "restoredMs": "1798900000000"}


def meeting(server, own, *rivals):
    body = {"lineage": own, "rivals": [{"address": f"{host}:8502", "lineage": it} for host, it in rivals]}
    return replace(server, lineages=servers._read_lineages(server.host, body))


def test_both_sides_of_a_restore_get_the_advice_to_stop_the_old_servers():
    new = Server("10.0.0.7:8501", "s7", leader="10.0.0.7:8300", voters=("10.0.0.7:8300",), trust_domain="a")
    (at_new,) = cluster.check_branches([meeting(new, NEW, (S1.host, OLD))], "a", HERE)
    (at_old,) = cluster.check_branches([meeting(S1, OLD, (new.host, NEW)), gone(S2)], "a", HERE)
    assert at_new == at_old
    assert [str(it) for it in at_new.remedy] == ["on 10.0.0.1: systemctl disable --now weft-server"]


def test_follower_that_has_yet_to_apply_a_restore_is_no_old_server():
    assert not list(cluster.check_branches([meeting(S1, NEW), meeting(S2, OLD), S3], "a", HERE))


def test_split_cluster_fix_moves_data_dir_instead_of_deleting_it() -> None:
    (found,) = cluster.check_split_cluster([S2, S3], [replace(ALONE, trust_domain="b")], HERE)
    commands = " ".join(it.command for it in found.remedy)
    assert "mv /var/lib/private/weft-server " in commands
    assert "rm " not in commands


def test_dead_server_gets_advice_to_start_or_replace_it() -> None:
    assert told(cluster.check_missing_servers([S1, S2, gone(S3, Reachability.REFUSES)], [S1, S2], HERE)) == [
        ["problem", "the server on s3 is not running", "on s3: systemctl start weft-server || weft doctor"]
    ]
    silent, replaced = cluster.check_missing_servers([S1, S2, gone(S3)], [S1, S2], HERE)
    assert (silent.level, replaced.level) == ("problem", "note")
    assert "join-token create --server" in replaced.remedy[0].command


def test_too_old_server_is_not_taken_for_one_behind_a_firewall() -> None:
    servers = [S1, S2, replace(S3, leader="")]
    assert list(cluster.check_missing_servers(servers, servers, HERE))
    assert not list(cluster.check_missing_servers(servers, servers, HERE, {S3.host}))


def test_server_unreachable_only_from_this_machine_is_not_reported_as_problem() -> None:
    hidden = [replace(gone(it), is_alive=True) for it in (S1, S2, S3)]
    assert {it.level for it in cluster.check_missing_servers([S1, *hidden[1:]], [S1], HERE)} == {"note"}


def test_servers_that_lost_data_do_not_count_for_quorum() -> None:
    ours = [replace(S1, leader=""), *(Server(it.address, it.name) for it in (S2, S3))]
    majority, recovery = cluster.check_missing_servers(ours, ours, HERE)
    assert "s2, s3 do not answer, or have lost their data" in majority.text
    assert {it.machine for it in recovery.remedy if "stop" in it.command} == {"s1"}


def test_fixes_omit_systemctl_without_systemd_units() -> None:
    plain = replace(HERE, units=(), has_units=False)
    found = [
        *cluster.check_split_cluster([S2, S3], [replace(ALONE, trust_domain="b")], plain),
        *cluster.check_missing_servers([S1, S2, gone(S3)], [S1, S2], plain),
    ]
    assert all(step.command.startswith("weft ") for it in found for step in it.remedy)


def test_recovery_is_suggested_on_server_with_longest_log() -> None:
    voters = (*VOTERS, "10.0.0.4:8300", "10.0.0.5:8300")
    ours = [
        replace(server, leader="", voters=voters, condition={"Term": term, "LastIndex": index})
        for server, term, index in ((S1, 2, 90), (S2, 3, 80))
    ]
    lost = [Server(f"10.0.0.{it}:8501", f"s{it}", Reachability.SILENT) for it in (3, 4, 5)]
    majority, recovery = cluster.check_missing_servers([*ours, *lost], ours, HERE)
    assert "lost its majority" in majority.text
    assert [it.machine for it in recovery.remedy if "recover" in it.command] == ["s2"]


@pytest.mark.parametrize(("proxies", "wait_s", "level"), [(9, 1, "ok"), (9, 11, "note"), (10, 1, "problem")])
def test_lagging_or_full_server_is_reported(proxies, wait_s, level):
    figures = {"Proxies": proxies, "ProxiesMax": 10, "ConvergenceSeconds": wait_s, "LoopLagSeconds": 0}
    assert [it.level for it in check_load("s1", {"Load": figures})] == [level]


def test_server_that_hears_nobody_is_not_told_to_recover():
    deaf = replace(S1, leader="", is_here=True, condition={"Term": 1})
    (found,) = cluster.check_missing_servers([deaf, gone(S2), gone(S3)], [deaf], HERE)
    assert "only s1 is cut off" in found.text
