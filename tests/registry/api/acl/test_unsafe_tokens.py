"""No request makes a token whose secret is public, or one that lives for ever by accident."""

import pytest

from tests.support.control_plane.acl_registry import guarded_registry

ACCESSOR, SECRET, OTHER = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "123")


@pytest.mark.parametrize(
    ("body", "status", "named"),
    [
        ({"AccessorID": OTHER, "SecretID": OTHER}, 400, "is public"),
        ({"SecretID": ACCESSOR}, 400, "is public"),
        ({"AccessorID": SECRET}, 400, "would publish it"),
        ({"AccessorID": ACCESSOR}, 409, "exists already"),
        ({"ExpirationTime": "1970-01-01T00:00:00Z"}, 400, "ExpirationTime"),
    ],
)
async def test_unsafe_token_is_refused(body, status, named):
    async with guarded_registry() as registry:
        first = {"AccessorID": ACCESSOR, "SecretID": SECRET}
        assert (await registry.call("PUT", "/v1/acl/token", first))[0] == 200
        answer = await registry.call("PUT", "/v1/acl/token", body)
        assert answer[0] == status and named in str(answer[1])


@pytest.mark.parametrize("ttl", ["500us", "-1ns"])
async def test_tiny_lifetime_of_logins_is_not_taken_for_none(ttl):
    config = {"JWKSURL": "https://idp.example/keys", "BoundAudiences": ["weft"]}
    async with guarded_registry() as registry:
        method = {"Name": "idp", "Type": "jwt", "MaxTokenTTL": ttl, "Config": config}
        answer = await registry.call("PUT", "/v1/acl/auth-method", method)
        assert answer[0] == 400 and "MaxTokenTTL" in str(answer[1])
