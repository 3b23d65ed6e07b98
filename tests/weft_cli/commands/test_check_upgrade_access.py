"""What `weft config check-upgrade` says of default tokens, intentions and auth methods."""

from types import SimpleNamespace

from weft_cli.upgrade_checks import access, logins

DENY_ADMIN = {"Action": "deny", "Port": "admin"}
ALLOW_OTHERS = {"Action": "allow", "Port": "*"}


def names(check, answers):
    return [finding.name for finding in check(SimpleNamespace(get=answers.__getitem__))]


def intention(source, *permissions, **fields):
    return {"SourceName": source, "DestinationName": "db", "Action": "", "Permissions": permissions, **fields}


def test_agents_that_serve_https_are_named():
    nodes = [{"Node": "plain", "Meta": None}, {"Node": "vm1", "Meta": {"weft-https-port": "8501"}}]
    assert names(access.check_default_tokens, {"/v1/catalog/nodes": nodes}) == ["vm1"]


def test_denies_that_allow_and_intentions_of_absent_peers_are_named():
    rows = [
        intention("web", DENY_ADMIN, ALLOW_OTHERS),
        intention("tool", DENY_ADMIN),
        *(intention("web", Action="allow", SourcePeer=peer) for peer in ("east", "gone")),
    ]
    answers = {"/v1/connect/intentions": rows, "/v1/peerings": [{"Name": "east"}]}
    assert names(access.check_intentions, answers) == ["web => db", "gone"]


def test_methods_with_acr_values_are_named():
    answers = {
        "/v1/acl/auth-methods": [{"Name": "mfa"}, {"Name": "any"}],
        "/v1/acl/auth-method/mfa": {"Config": {"OIDCACRValues": ["mfa"]}},
        "/v1/acl/auth-method/any": {"Config": {"OIDCACRValues": []}},
    }
    assert names(access.check_auth_methods, answers) == ["mfa"]


def test_logins_that_change_block_and_open_methods_are_notes():
    configs = {"open": {}, "star": {"boundAudiences": ["*"]}, "bound": {"BoundAudiences": ["weft"]}}
    selectors = {"excludes": "temps not in list.groups", "nomad": '"nomad_service" not in value'}
    answers = {
        "/v1/acl/auth-methods": [{"Name": name} for name in configs],
        "/v1/acl/binding-rules": [
            {"ID": name, "AuthMethod": "bound", "Selector": text} for name, text in selectors.items()
        ],
        "/v1/config/jwt-provider": [{"Name": "star", "Audiences": ["*"]}, {"Name": "open"}],
    }
    for name, config in configs.items():
        answers[f"/v1/acl/auth-method/{name}"] = {"Name": name, "Type": "jwt", "Config": config}
    findings = logins.check_logins(SimpleNamespace(get=answers.__getitem__))
    blocks = {finding.name: finding.blocks for finding in findings}
    assert blocks == {"open": False, "star": True, "excludes": True, "": False}
    assert names(logins.check_providers, answers) == ["jwt-provider/star"]
