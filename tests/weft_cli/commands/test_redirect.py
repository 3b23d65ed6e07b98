"""Dry runs of `weft redirect`: the rules that it would load, and the input that it refuses."""

import shlex

import pytest
from click.testing import CliRunner

from weft_cli.commands.redirect import command

ON = "on web --redirect-port 15001"
HOLD = "hold --service web --sidecar-user 0"


def dry_run(typed):
    return CliRunner().invoke(command, [*shlex.split(typed), "--dry-run"])


def test_each_nftables_redirect_rule_matches_on_uid_and_destination():
    lines = dry_run(f"{ON} --user 2001 --catch 10.0.0.7:5432=db").output.splitlines()
    virtual, real, of_catalog = (
        line for line in lines if "redirect to :15001" in line and "meta skuid 2001" in line
    )
    assert "ip daddr 240.0.0.0/4" in virtual and "ip daddr 10.0.0.7 tcp dport 5432" in real
    assert "ip daddr . tcp dport @catalog" in of_catalog
    assert all("hook output" in it for it in lines if "hook" in it)


@pytest.mark.parametrize(
    ("typed", "catches"),
    [(ON, True), (f"{ON} --no-catch-catalog", False), (HOLD, False), (f"{HOLD} --catch-catalog", True)],
)
def test_only_redirect_on_catches_the_catalog_unasked(typed, catches):
    """So a redirect of an earlier release, whose unit runs `hold`, stays as it is."""
    output = dry_run(f"{typed} --user 2001").output
    assert "redirect to :15001" in output
    assert ("@catalog" in output) is catches
    assert output.count("WEFT_CATCH_CATALOG=1") == 2 * (typed == ON)


@pytest.mark.parametrize(("flags", "refuses"), [("", True), ("--fail-open", False)])
def test_catalog_addresses_are_refused_without_a_sidecar_unless_they_fail_open(flags, refuses):
    lines = dry_run(f"{ON} --user 2001 {flags}").output.splitlines()
    assert any("@catalog" in line and "reject" in line for line in lines) is refuses


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("on 'a; b'", "letters, digits"),
        ("on ../a", "letters, digits"),
        (f"{ON} --unit ../a", "not a valid unit name"),
        (f"{ON} --unit a --user 1", "either --unit or --user"),
        (f"{ON} --user no-such-user", "there is no user"),
        (f"{ON} --no-catch-catalog --fail-open", "needs --catch"),
        (f"{ON} --catch 10.0.0.7:22=a", "SSH is never redirected"),
        (f"{ON} --catch 10.0.0.7:53=a", "DNS is never redirected"),
        (f"{ON} --catch 169.254.0.7:80=a", "link-local"),
        (f"{ON} --catch 10.0.0.7=a", "give a port"),
        (f"{ON} --catch db.example:80=a", "IPv4 address"),
        (f"{ON} --catch 10.0.0.7:80=%n", "letters, digits"),
        (f"{ON} --catch 10.0.0.7:80=a --catch 10.0.0.7:80=b", "two services"),
        ("hold --service a --sidecar-user 0 --slice a-b.slice", "without dashes"),
        ("names --dns-alias 'a b=c'", "must be HOST=SERVICE"),
        ("names --dns-alias a..b=c", "label is empty"),
        ("names --dns-alias a.b=c --search 'x y'", "no --dns-alias ends in"),
    ],
)
def test_bad_input_is_refused(typed, problem):
    done = dry_run(typed)
    assert done.exit_code and problem in f"{done.output}{done.exception}"


def test_plain_alias_of_a_migration_gets_a_warning_and_no_routing_domain():
    done = dry_run("names --dns-alias dev=dev --dns-alias dev.default.svc=dev --search default.svc")
    assert done.exit_code == 0
    assert "weft0 ~consul ~weft ~dev.default.svc default.svc\n" in done.stdout
    assert "warning: only --search or --short resolves a plain name such as dev" in done.stderr


def test_custom_search_domain_precedes_virtual_consul_domain():
    done = dry_run("names --dns-alias a.staging.svc=a.staging --search staging.svc --short")
    assert "~a.staging.svc staging.svc virtual.consul\n" in done.output
