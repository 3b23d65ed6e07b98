"""`weft enable --version`: the version changes with the application's start, and a set-up keeps it."""

import pytest

from tests.weft_cli.commands.test_enable import machine, units
from weft_cli.commands import enable_callers, unit
from weft_cli.program import run
from weft_cli.units import systemd, versions
from weft_instance.supervisor.updates import Reply, Step, UpdateOutcome

__all__ = ["machine", "units"]
SET_UP = ["enable", "web", "--port=80", "--unit=shop", "--meta=team=it's us", "--meta=version=1.0"]
DEPLOY = ["enable", "web", "--version=1.4.2"]
START = ["unit", "switch-version", "/var/lib/weft-service/web"]  # what a start of the application runs


@pytest.fixture
def told(machine, units, monkeypatch):
    """The metadata that the running sidecar has been told."""

    def answer(_, request):
        if request.step is Step.RELABEL:
            found.append(request.environment["WEFT_META"])
        return Reply(UpdateOutcome.APPLIED)

    found = []
    monkeypatch.setattr(unit, "ask", answer)
    units.properties["shop.service", "MainPID"] = "0"
    assert run(SET_UP) == 0
    return found


def stored():
    return versions.stored_meta("web").get("version")


def test_version_waits_for_the_applications_start(told, capsys):
    assert run(DEPLOY) == run(SET_UP) == 0
    assert (stored(), told) == ("1.0", [])
    assert run(["unit", "await-service", "web"]) == 1
    assert "does not run the version 1.4.2 yet" in capsys.readouterr().err
    assert run(START) == run(START) == run(["unit", "await-service", "web"]) == 0
    assert versions.stored_meta("web") == {"team": "it's us", "version": "1.4.2"}
    assert len(told) == 1 and "version=1.4.2" in told[0] and "team=" in told[0]


def test_await_service_waits_for_a_start_that_is_queued(told, units, monkeypatch):
    assert run(DEPLOY) == 0
    units.properties["shop.service", "Job"] = "17"
    monkeypatch.setattr(unit.time, "sleep", lambda _: run(START))
    assert run(["unit", "await-service", "web"]) == 0


def test_check_of_the_last_destination_counts_instances_that_wait_for_the_same_version(told, monkeypatch):
    asked = []
    for name, port in ("a", 81), ("b", 82), ("c", 83):
        assert run(["enable", "api", f"--id={name}", f"--port={port}", f"--unit={name}"]) == 0
    monkeypatch.setattr(enable_callers, "_check", lambda _, query: asked.append(query["id"]))
    for name, version in ("a", "2"), ("b", "3"), ("c", "3"):
        assert run(["enable", "api", f"--id={name}", f"--version={version}"]) == 0
    assert asked == [["a"], ["b"], ["c", "b"]]


@pytest.mark.parametrize(("name", "value"), [("ActiveState", "active"), ("MainPID", "42")])
def test_start_of_a_running_application_keeps_its_version(told, units, name, value):
    units.properties["shop.service", name] = value
    assert run(DEPLOY) == run(START) == 0
    assert (stored(), told) == ("1.0", [])


@pytest.mark.parametrize("flags", [SET_UP, SET_UP[:-1]], ids=["old version", "no version"])
def test_repeated_set_up_keeps_the_deploys_version(told, capsys, flags):
    assert run(DEPLOY) == run(START) == 0
    capsys.readouterr()
    assert run(flags) == 0
    said = capsys.readouterr()
    assert stored() == "1.4.2" and said.out.endswith("unchanged\n")
    assert ("keeps the version 1.4.2" in said.err) == (flags == SET_UP)


def test_empty_version_gives_the_key_back_to_the_set_up(told):
    assert run(DEPLOY) == run(START) == run(["enable", "web", "--version="]) == 0
    assert stored() == "1.4.2"
    assert run(SET_UP) == 0
    assert stored() == "1.0"


def test_running_version_calls_a_deploy_off(told):
    assert run(DEPLOY) == run(["enable", "web", "--version=1.0"]) == run(START) == 0
    assert (stored(), told) == ("1.0", [])


def test_repeated_deploy_is_unchanged(told, capsys):
    for words, is_unchanged in (DEPLOY, False), (DEPLOY, True), (START, False), (DEPLOY, True):
        assert run(words) == 0
        assert capsys.readouterr().out.endswith("unchanged\n") == is_unchanged


def test_instance_without_a_unit_changes_at_once(told):
    assert run(["enable", "web", "--port=80"]) == run(DEPLOY) == 0
    assert (stored(), told) == ("1.4.2", ["version=1.4.2"])


@pytest.mark.parametrize("reply", [None, Reply()], ids=["silent", "older"])
def test_sidecar_that_cannot_take_the_version_is_restarted(told, monkeypatch, reply):
    restarted = []
    monkeypatch.setattr(unit, "ask", lambda *_: reply)
    monkeypatch.setattr(unit, "HAND_OVER_S", 0)
    monkeypatch.setattr(systemd, "queue_restart", restarted.append)
    assert run(DEPLOY) == run(START) == 0
    assert (stored(), restarted) == ("1.4.2", ["weft-service@web.service"])


@pytest.mark.parametrize(
    "words",
    [
        [*SET_UP, "--version=2"],
        ["enable", "till", "--version=2"],
        [*DEPLOY, "--id=other"],
        *(["enable", "web", f"--version={text}"] for text in ("a b", "a\nB=c", "1" * 513)),
    ],
    ids=lambda words: ascii(words[-1][:20]),
)
def test_invalid_use_changes_nothing(told, machine, words):
    before = sorted(machine.rglob("*"))
    assert run(words) == 2
    assert sorted(machine.rglob("*")) == before


def test_disable_forgets_the_versions(told, machine):
    assert run(DEPLOY) == run(START) == run(["enable", "web", "--version=2"]) == 0
    run(["disable", "web"])
    assert not list(machine.glob("weft/services/*"))
