"""A registry with an auth method, for commands that log in."""

from collections.abc import Iterator

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.real_processes.dev import Dev, running_dev

KEY = ec.generate_private_key(ec.SECP256R1())
METHOD = {
    "Name": "corp",
    "Type": "jwt",
    "MaxTokenTTL": "1h",
    "Config": {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [
            KEY.public_key()
            .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
            .decode()
        ],
        "JWTSupportedAlgs": ["ES256"],
        "ClaimMappings": {"sub": "name"},
    },
}
MANAGEMENT = "5b2a6b0e-2f1c-4a4e-9d6a-1f1f0e6b9f10"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """A registry with an access control list, a method and a rule that gives ops all keys."""
    token = tmp_path_factory.mktemp("token") / "management"
    token.write_text(MANAGEMENT)
    token.chmod(0o600)
    with running_dev("--acl", "--management-token-file", str(token), "--node-name", "n1") as dev:
        for path, body in (
            ("/v1/acl/policy", {"Name": "keys", "Rules": 'key_prefix "" { policy = "write" }'}),
            ("/v1/acl/role", {"Name": "ops", "Policies": [{"Name": "keys"}]}),
            ("/v1/acl/auth-method", METHOD),
            ("/v1/acl/binding-rule", {"AuthMethod": "corp", "BindType": "role", "BindName": "${value.name}"}),
        ):
            dev.ok("PUT", f"{path}?token={MANAGEMENT}", body)
        yield dev
