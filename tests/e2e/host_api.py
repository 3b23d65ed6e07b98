"""Requests to the agent or server of a machine of `tests.support.machines.hosts`."""

import contextlib
import http.client
import json
import time

from tests.support.identity import tokens


def api(host, method, path, body=None, *, token=""):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 8500)) as connection:
        connection.sock = host.connect(8500)
        headers = {"X-Consul-Token": token or host.variables["WEFT_HTTP_TOKEN"]}
        connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
        answer = connection.getresponse()
        text = answer.read()
    assert answer.status == 200, text
    return json.loads(text or "null")


def log_in(host, service):
    """Returns the token of a login that may run the service."""
    keys = {"JWTValidationPubKeys": [tokens.public_pem("p256")], "JWTSupportedAlgs": ["ES256"]}
    method = {"Name": service, "Type": "jwt", "Config": keys | {"BoundAudiences": ["weft"]}}
    api(host, "PUT", "acl/auth-method", method)
    api(host, "PUT", "acl/binding-rule", {"AuthMethod": service, "BindType": "service", "BindName": service})
    bearer = tokens.token({"aud": "weft", "iat": int(time.time())})
    return api(host, "POST", "acl/login", {"AuthMethod": service, "BearerToken": bearer})
