import pytest

from weft.formats.json_body import Undecodable, decode_object


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"{", b"1", b'{"a":NaN}', b"\xff", b"[" * 5000, b'{"a":' * 40 + b"1" + b"}" * 40]
)
def test_non_object_body_is_rejected(body: bytes) -> None:
    with pytest.raises(Undecodable):
        decode_object(body)
