"""Finds the auth methods, binding rules and JWT providers that this release treats differently."""

from collections.abc import Iterator

from weft.answers import Json
from weft.answers.acl import BindingRule
from weft.kernel.codes import Code
from weft.protocol.audiences import ANY_AUDIENCE, is_any_audience

from ..client.api import ApiClient, ApiError
from .finding import Finding

_WILL_ACCEPT_ANY = f'has only the audience "{ANY_AUDIENCE}", so it will accept any; name the real audience'


def check_logins(api: ApiClient) -> Iterator[Finding]:
    try:
        names = [method["Name"] for method in api.get("/v1/acl/auth-methods")]
    except ApiError as error:
        if error.has_code(Code.ACL_DISABLED):
            return
        raise
    for name in names:
        yield from _check_audiences(api.get(f"/v1/acl/auth-method/{name}"))
    rules: list[BindingRule] = api.get("/v1/acl/binding-rules")
    for rule in rules:
        yield from _check_selector(rule)
    if rules:
        text = "deleting a binding rule will end its tokens; let your tools update rules, not replace them"
        yield Finding("binding-rule", "", text, blocks=False)


def _check_audiences(method: Json) -> Iterator[Finding]:
    name = method["Name"]
    config = {key.lower(): value for key, value in (method["Config"] or {}).items()}
    audiences = config.get("boundaudiences") or ()
    if is_any_audience(audiences):
        yield Finding("auth-method", name, f"auth method {name} {_WILL_ACCEPT_ANY}")
    elif not audiences and method["Type"] == "jwt":
        text = f"auth method {name} accepts the JWTs of any application; set BoundAudiences"
        yield Finding("auth-method", name, f"{text} (it stays, but a new one is refused)", blocks=False)


def _check_selector(rule: BindingRule) -> Iterator[Finding]:
    from registry.identity.login_selectors import needed_claims

    for name in needed_claims(rule["Selector"]):
        text = f"binding rule {rule['ID']} of {rule['AuthMethod']} will not match a JWT that lacks {name}"
        remedy = f"add `and {name} is not empty` to its test, or `or {name} is empty` to admit such a JWT"
        yield Finding("binding-rule", rule["ID"], f"{text}; {remedy}")


def check_providers(api: ApiClient) -> Iterator[Finding]:
    """`entries.check_entries` names the providers without audiences."""
    for entry in api.get("/v1/config/jwt-provider") or ():
        if is_any_audience(entry.get("Audiences") or ()):
            name = f"jwt-provider/{entry['Name']}"
            yield Finding("entry", name, f"{name} {_WILL_ACCEPT_ANY}")
