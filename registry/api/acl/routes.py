"""The routes of `/v1/acl/*`."""

from ..http.permission import ACL_READ, ACL_WRITE, IN_HANDLER, OPEN
from ..http.route import Route, at_leader, diagnostic, get_route, sign_in_step, with_meta, write
from . import holdings, login, methods, oidc, policies, roles, sharing, templates, tokens
from .blocking import blocking_route
from .warnings import method_peers, policy_peers, role_peers, rule_peers, token_peers, with_warnings

ROUTES: tuple[Route, ...] = (
    blocking_route("/v1/acl/auth-methods", methods.list_methods, ACL_READ),
    write("PUT", "/v1/acl/auth-method", methods.create_method, ACL_WRITE),
    blocking_route("/v1/acl/auth-method/:name", methods.read_method, ACL_READ),
    write("PUT", "/v1/acl/auth-method/:name", methods.update_method, ACL_WRITE),
    write(
        "DELETE", "/v1/acl/auth-method/:name", with_warnings(methods.delete_method, method_peers), ACL_WRITE
    ),
    blocking_route("/v1/acl/binding-rules", methods.list_rules, ACL_READ),
    write("PUT", "/v1/acl/binding-rule", methods.create_rule, ACL_WRITE),
    blocking_route("/v1/acl/binding-rule/:id", methods.read_rule, ACL_READ),
    write("PUT", "/v1/acl/binding-rule/:id", methods.update_rule, ACL_WRITE),
    write("DELETE", "/v1/acl/binding-rule/:id", with_warnings(methods.delete_rule, rule_peers), ACL_WRITE),
    at_leader(write("PUT", "/v1/acl/bootstrap", tokens.bootstrap, OPEN)),
    write("PUT", "/v1/acl/block/:accessor", sharing.block_token, ACL_WRITE),
    write("DELETE", "/v1/acl/block/:accessor", sharing.unblock_token, ACL_WRITE),
    write("PUT", "/v1/acl/export/:peer", sharing.export_role_to_peer, ACL_WRITE),
    write("DELETE", "/v1/acl/export/:peer", sharing.unexport_role, ACL_WRITE),
    get_route("/v1/acl/holdings", holdings.read, ACL_READ),
    write("PUT", "/v1/acl/import/:peer", sharing.accept_roles, ACL_WRITE),
    write("DELETE", "/v1/acl/import/:peer", sharing.reject_roles, ACL_WRITE),
    at_leader(get_route("/v1/acl/peers", sharing.list_peers, ACL_READ)),
    write("POST", "/v1/acl/login", login.login, OPEN),
    write("POST", "/v1/acl/logout", with_warnings(login.logout, token_peers), IN_HANDLER),
    sign_in_step(write("POST", "/v1/acl/oidc/auth-url", oidc.auth_url, OPEN)),
    write("POST", "/v1/acl/oidc/callback", oidc.callback, OPEN),
    sign_in_step(write("POST", "/v1/acl/oidc/device-auth", oidc.device_auth, OPEN)),
    sign_in_step(write("POST", "/v1/acl/oidc/device-token", oidc.device_token, OPEN)),
    blocking_route("/v1/acl/policies", policies.list_policies, ACL_READ),
    write("PUT", "/v1/acl/policy", policies.create, ACL_WRITE),
    blocking_route("/v1/acl/policy/:id", policies.read, ACL_READ),
    write("PUT", "/v1/acl/policy/:id", with_warnings(policies.update, policy_peers), ACL_WRITE),
    write("DELETE", "/v1/acl/policy/:id", with_warnings(policies.delete, policy_peers), ACL_WRITE),
    blocking_route("/v1/acl/policy/name/:name", policies.read_by_name, ACL_READ),
    with_meta(get_route("/v1/acl/replication", templates.replication_status, OPEN)),
    blocking_route("/v1/acl/roles", roles.list_roles, ACL_READ),
    write("PUT", "/v1/acl/role", roles.create, ACL_WRITE),
    blocking_route("/v1/acl/role/:id", roles.read, ACL_READ),
    write("PUT", "/v1/acl/role/:id", with_warnings(roles.update, role_peers), ACL_WRITE),
    write("DELETE", "/v1/acl/role/:id", with_warnings(roles.delete, role_peers), ACL_WRITE),
    blocking_route("/v1/acl/role/name/:name", roles.read_by_name, ACL_READ),
    with_meta(get_route("/v1/acl/templated-policies", templates.list_templates, ACL_READ)),
    with_meta(get_route("/v1/acl/templated-policy/name/:name", templates.read, ACL_READ)),
    diagnostic(write("POST", "/v1/acl/templated-policy/preview/:name", templates.preview, ACL_READ)),
    blocking_route("/v1/acl/tokens", tokens.list_tokens, ACL_READ),
    write("PUT", "/v1/acl/token", tokens.create, ACL_WRITE),
    blocking_route("/v1/acl/token/:accessor", tokens.read, ACL_READ),
    write("PUT", "/v1/acl/token/:accessor", with_warnings(tokens.update, token_peers), ACL_WRITE),
    write("DELETE", "/v1/acl/token/:accessor", with_warnings(tokens.delete, token_peers), ACL_WRITE),
    blocking_route("/v1/acl/token/self", tokens.read_self, IN_HANDLER),
    diagnostic(write("POST", "/v1/internal/acl/authorize", templates.authorize, IN_HANDLER)),
    get_route("/v1/internal/ui/oidc-auth-methods", oidc.list_methods, OPEN),
)
