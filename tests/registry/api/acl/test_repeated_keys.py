"""`/v1/acl/policy`: rules in JSON that name one thing twice."""

from tests.support.control_plane.acl_registry import guarded_registry

RULES = """{
  "key": {"secret": {"policy": "deny"}},
  "key": {"secret": {"policy": "write"}, "open": {"policy": "write"}}
}"""


async def test_deny_survives_duplicate_json_key() -> None:
    async with guarded_registry() as it:
        token = await it.secret(RULES)
        assert (await it.call("PUT", "/v1/kv/secret", "x", token))[0] == 403
        assert (await it.call("PUT", "/v1/kv/open", "x", token))[0] == 200
