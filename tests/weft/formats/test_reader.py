"""The reader of declared bodies."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

import pytest

from weft.answers import Duration
from weft.answers.marks import MAY_BE_EMPTY, MAY_BE_TINY, Between, Default, Limit, ReadBy, Reading
from weft.formats.json_body import Undecodable
from weft.formats.reader import RefusedField, either, read, read_body, seconds


class Link(TypedDict):
    ID: str


@Reading(ignores=("Hash", "Index"), lacks=("Home",), refuses={"Rules": "not here"})
class Body(TypedDict):
    ServiceName: Annotated[str, Limit(5)]
    Port: Annotated[int, Between(1, 9), Default(5)]
    Index: int
    Share: float
    Links: Annotated[list[Link], Limit(2)]
    Meta: dict[str, str]
    Wait: Duration
    Owner: Link | None
    Mode: Literal["", "on"]
    Home: NotRequired[str]
    Local: NotRequired[bool]
    Any: NotRequired[Annotated[Any, ReadBy(lambda value, path: (path, value))]]


def test_absent_fields_are_zero_unless_not_required() -> None:
    zero = {"ServiceName": "", "Port": 5, "Index": 0, "Share": 0.0, "Links": [], "Meta": {}, "Wait": ""}
    sent_back = {"Local": None, "Other": None, "Hash": [1], "Index": "x", "Rules": []}
    assert read(Body, {}) == read(Body, sent_back) == zero | {"Owner": None, "Mode": ""}


def test_keys_are_read_in_any_spelling() -> None:
    body = read(
        Body, {"service_name": "web", "LINKS": [{"id": "a"}], "meta": {"b": None, "A": "1"}, "any": 1}
    )
    assert (body["ServiceName"], body["Links"], body["Any"]) == ("web", [{"ID": "a"}], ("Any", 1))
    assert list(body["Meta"].items()) == [("A", "1"), ("b", "")]


@pytest.mark.parametrize("other", ["web", None])
def test_two_spellings_that_agree_are_one_field(other: str | None) -> None:
    assert read(Body, {"ServiceName": "web", "servicename": other})["ServiceName"] == "web"
    assert read(Body, {"servicename": other, "ServiceName": "web"})["ServiceName"] == "web"


@pytest.mark.parametrize(("sent", "expected_s"), [("1m", 60), (1_500_000_000, 1.5), (0, 0), ("", 7)])
def test_duration_is_text_or_nanoseconds(sent: object, expected_s: float) -> None:
    assert seconds(read(Body, {"Wait": sent})["Wait"], 7) == expected_s


@pytest.mark.parametrize(
    ("sent", "message"),
    [
        ({"ServiceName": "web", "servicename": ""}, "servicename is written twice, with different values"),
        ({"Local": True, "local": 1}, "local is written twice, with different values"),
        ({"Links": [{"Nmae": "a"}]}, 'unknown field "Links[0].Nmae"'),
        ({"home": "a"}, 'unknown field "home"'),
        ({"ServiceName": "orders"}, "ServiceName is longer than 5 characters"),
        ({"Links": [{}] * 3}, "Links has more than 2 items"),
        ({"Links": [None]}, "Links[0] must be an object"),
        ({"Port": 0}, "Port must be between 1 and 9"),
        ({"Port": True}, "Port must be an integer"),
        ({"Share": "1"}, "Share must be a number"),
        ({"Meta": {"a": 1}}, "Meta.a must be a string"),
        ({"Wait": 1.5}, "Wait must be a duration such as 10s"),
        ({"Meta": {"a": "x" * 9000}}, "Meta.a is longer than 8192 characters"),
        ({"Meta": dict.fromkeys(map(str, range(2000)))}, "Meta has more than 1024 entries"),
        ({"Links": [{}, {"ID": 1}]}, "Links[1].ID must be a string"),
        ({"Links": "a"}, "Links must be a list"),
        ({"Local": 1}, "Local must be true or false"),
        ({"Mode": "off"}, "Mode must be one of on"),
        ({"rules": ["a"]}, "Rules: not here"),
    ],
)
def test_refusal_names_the_field(sent: dict[str, object], message: str) -> None:
    with pytest.raises((Undecodable, RefusedField)) as refused:
        read(Body, sent)
    assert str(refused.value) == message


def test_integer_has_64_bits() -> None:
    with pytest.raises(Undecodable, match="Count is out of range"):
        read(int, 2**70, "Count")


def test_lenient_object_ignores_unknown_keys() -> None:
    @Reading(is_lenient=True)
    class Open(Link):
        pass

    assert read(Open, {"ID": "a", "Other": 1}) == {"ID": "a"}


def test_only_a_marked_body_may_be_empty() -> None:
    assert read_body(Annotated[Link, MAY_BE_EMPTY], b" ") == {"ID": ""}
    for hint, body in ((Link, b""), (Link, b"null"), (list[Link], b"null")):
        with pytest.raises(Undecodable):
            read_body(hint, body)


class Step(TypedDict, total=False):
    Next: Step
    Every: Annotated[Duration, MAY_BE_TINY]
    Lasts: Duration | int


def test_type_may_contain_itself() -> None:
    assert read(Step, {"next": {"NEXT": {}}}) == {"Next": {"Next": {}}}


def test_only_a_marked_duration_may_be_a_tiny_number() -> None:
    assert read(Step, {"Every": 10, "Lasts": 10**9}) == {"Every": "10ns", "Lasts": "1000000000ns"}
    with pytest.raises(Undecodable, match="a bare number counts nanoseconds"):
        read(Step, {"Lasts": 10})


def test_bodies_share_no_empty_list() -> None:
    read(Body, {})["Links"].append({"ID": "a"})
    assert read(Body, {})["Links"] == []


def test_field_with_two_names_takes_only_one() -> None:
    assert either({"CheckID": "", "ID": "a"}, "CheckID", "ID") == "a"
    with pytest.raises(Undecodable, match=r'unknown field "Check\.ID"'):
        either({"CheckID": "b", "ID": "a"}, "CheckID", "ID", "Check.")
