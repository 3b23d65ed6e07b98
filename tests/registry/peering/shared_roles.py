"""Two clusters with ACLs, of which east shares a role with west."""

from dataclasses import dataclass

from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.peering import Cable
from tests.support.identity.tokens import public_pem, token
from tests.support.waiting import until

WRITES_KEYS = 'key_prefix "" { policy = "write" }'
CEILING = 'acl = "write" key_prefix "shop/" { policy = "write" } service_prefix "" { policy = "write" }'
ACCEPT = {"Ceiling": {"Name": "ceiling"}}


def state(api):
    return api.client.registry.log.view()


async def acl(api, path, body=None, method="PUT"):
    return await api.told(method, f"/v1/acl/{path}", body)


async def role(api, name, rules, **more):
    await acl(api, "policy", {"Name": name, "Rules": rules, **more})
    return await acl(api, "role", {"Name": name, "Policies": [{"Name": name}]})


async def writes(api, row, key="shop/a"):
    status, text = await api.call("PUT", f"/v1/kv/{key}", b"", row["SecretID"])
    assert status in (200, 403), text
    return status == 200


async def refusal(api, row):
    status, text = await api.call("GET", "/v1/acl/token/self", None, row["SecretID"])
    assert status == 403
    return text


async def save(api):
    return (await api.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT))[2]


@dataclass
class Pair:
    home: Guarded
    peer: Guarded
    cable: Cable

    async def synced(self):
        async def is_synced():
            ours, theirs = [(await acl(it, "peers", method="GET"))[0] for it in (self.home, self.peer)]
            is_confirmed = ours["Export"]["ConfirmedIndex"] == ours["Export"]["Index"]
            return is_confirmed and (not theirs["Import"] or theirs["Import"]["Synced"])

        await until(is_synced)

    async def token(self, *roles, **more):
        row = await acl(self.home, "token", {"Roles": [{"Name": it} for it in roles], **more})
        await self.synced()
        return row


async def login_at(pair, **method):
    if not await acl(pair.home, "auth-methods", method="GET"):
        config = {
            "BoundAudiences": ["*"],
            "JWTValidationPubKeys": [public_pem("p256")],
            "JWTSupportedAlgs": ["ES256"],
        }
        await acl(pair.home, "auth-method", {"Name": "corp", "Type": "jwt", "Config": config, **method})
        await acl(pair.home, "binding-rule", {"AuthMethod": "corp", "BindType": "role", "BindName": "ops"})
    bearer = token({"sub": "ada", "iat": state(pair.home).time_ms // 1000})
    row = await acl(pair.home, "login", {"AuthMethod": "corp", "BearerToken": bearer}, "POST")
    await pair.synced()
    return row
