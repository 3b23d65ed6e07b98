"""The effect of a narrowed token names the instances that it may no longer register."""

from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.control_plane.registry import service

RULES = 'service_prefix "web" { policy = "write" }'


async def test_effect_names_only_the_instances_that_lose_their_right():
    async with guarded_registry() as api:
        token = await api.token(f'{RULES} service_prefix "api" {{ policy = "write" }}')
        for name in "web", "api":
            await api.told("PUT", "/v1/agent/service/register", service(name, ID=name), token["SecretID"])
        (link,) = token["Policies"]
        narrowed = {"Name": link["Name"], "Rules": RULES}
        effect = (await api.told("PUT", f"/v1/acl/policy/{link['ID']}?effect", narrowed))["Effect"]
        assert effect["Takes"][1:] == [
            "this takes the right to its service from the token of the instance dc1/n1/api"
        ]
