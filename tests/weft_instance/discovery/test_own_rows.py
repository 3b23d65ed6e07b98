"""What becomes of an application's registrations, if it makes several or makes them again."""

import json

import pytest

from weft_instance.discovery import own_rows, registration, state

OWN = registration.Own("web", "web-80", (80, 90), "127.0.0.1", 80)


def read(**body):
    return registration.read_registration(registration.read_fields(json.dumps(body).encode()), OWN)[0]


def after(steps):
    """A step is `ID:PORT[:TAG]`, with `!` in front for a new run, or `-ID` to deregister."""
    registered = state.Registered()
    for step in steps.split():
        if step[0] == "-":
            registered = own_rows.without_registration(registered, registered.find(step[1:]), OWN)
            continue
        name, port, *tags = step.lstrip("!").split(":")
        wanted = read(ID=name, Port=int(port), Tags=tags, Check={"TTL": "1h"})
        registered = own_rows.with_registration(
            registered, wanted, OWN, replaces_checks=False, is_new_run=step[0] == "!"
        )
    return registered


@pytest.mark.parametrize(
    ("steps", "instance", "further"),
    [
        ("a:80 b:90", "a", "b"),
        ("b:90 a:80", "a", "b"),
        ("a:80 b:90 a:80 b:90", "a", "b"),
        ("a:80 b:90 c:80 d:90", "c", "d"),
        ("a:80:http b:80:grpc", "b", "a"),
        ("a:80:v1 !b:80:v2", "b", ""),
        ("a:80:http b:80:grpc -b", "a", ""),
        ("a:70", "a", ""),
        ("a:80 b:70", "a", "b"),
        ("b:70 a:80", "a", "b"),
        ("a:80 b:90 -b", "a", ""),
        ("a:80 b:90 -a", "left", "b"),
        ("a:80:v1 -a b:80:v2", "b", ""),
        ("a:80 -a a:80", "a", ""),
        ("b:90 -b", "left", ""),
        ("b:90 -b b:90", "", "b"),
    ],
)
def test_newest_registration_of_the_default_port_is_the_instance(steps, instance, further):
    registered = after(steps)
    assert ("left" if OWN.left_check_id in registered.checks else registered.id) == instance
    assert "".join(row.id for row in registered.further) == further
    assert state.restore(state.State(registered=registered).to_json(), "", 0).registered == registered


def test_further_registrations_are_bounded():
    assert len(after(" ".join(f"a{n}:90:v{n}" for n in range(99))).further) == own_rows.FURTHER_MAX


@pytest.mark.parametrize("is_new_run", [False, True])
@pytest.mark.parametrize("resting", ["a", "b"])
def test_maintenance_ends_with_the_run_that_began_it(resting, is_new_run):
    before = after("a:80 b:90")
    owner = before.find(resting)
    before = own_rows.with_check(before, owner, registration.maintenance_check(OWN, owner, ""))
    again = own_rows.with_registration(
        before, read(ID="a", Port=80), OWN, replaces_checks=False, is_new_run=is_new_run
    )
    assert (OWN.maintenance_check_id(owner) in again.check_ids) != is_new_run


def test_further_row_never_replaces_the_instance():
    row = own_rows.further_definition(read(ID=OWN.id, Port=90, Weights={"Passing": 3}), OWN, "10.0.0.1", {})
    assert (row["ID"], row["Address"], row["weights"]) == ("web-80:application", "10.0.0.1", {"Passing": 3})


def test_tagged_addresses_of_own_ports_follow_the_listed_address():
    urls = {port: f"grpc://127.0.0.1:{port}" for port in (90, 70)}
    tagged = {str(port): {"Address": url, "Port": port} for port, url in urls.items()}
    moved = registration.moved_rest(read(Address="127.0.0.1", TaggedAddresses=tagged), "fd00::1", OWN)
    assert moved["taggedaddresses"] == tagged | {"90": {"address": "grpc://[fd00::1]:90", "port": 90}}


def test_leftovers_are_only_what_an_earlier_run_has_made():
    earlier = after("a:80 b:90")
    alias = own_rows.further_definition(earlier.further[0], OWN, "", {})["Check"]
    checks = {key: {"ServiceID": OWN.id, "Name": key} for key in (OWN.check_id, "service:a", "operator's")}
    checks[OWN.check_id]["Notes"] = own_rows.notes_on(earlier)
    checks[alias["checkid"]] = {"ServiceID": "b", "Name": alias["name"]}
    assert own_rows.leftovers(checks, state.Registered(), OWN) == (["service:a"], ["b"])
    assert own_rows.leftovers(checks, earlier, OWN) == ([], [])


@pytest.mark.parametrize(("steps", "shown"), [("", "web-80"), ("a:80", "a"), ("a:80 -a", "web-80")])
def test_agents_lists_show_the_applications_id_while_it_is_registered(steps, shown):
    def shown_as(row_id):
        return {row_id: {"ID": row_id}, "db": {"ID": "db"}}, {"up": {"ServiceID": row_id}}

    for listed, expected in zip(shown_as(OWN.id), shown_as(shown), strict=True):
        assert own_rows.with_own_ids(listed, after(steps), OWN) == expected


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ('ID == "a"', 'ID == "web-80"'),
        ("(ServiceID!=a) or ServiceID == `a`", '(ServiceID!="web-80") or ServiceID == "web-80"'),
        ('ID == "ab" or CheckID == "a" or Meta.ID == "a" or Notes == "\\" ID == a "', None),
    ],
)
def test_filter_of_the_agents_lists_takes_the_applications_id(given, sent):
    assert own_rows.with_row_ids(given, after("a:80"), OWN) == (sent or given)
