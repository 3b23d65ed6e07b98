"""`weft gateway token` gives each kind of gateway the rights that it needs, and no others."""

import stat

import pytest

from tests.support.real_processes.dev import running_dev
from weft.api_client.client import ApiClient, ApiError
from weft_cli.program import run
from weft_instance.supervisor.gateway_instance import Gateway
from weft_instance.supervisor.instance import Registration


@pytest.fixture(scope="module")
def operator():
    with running_dev("--acl", "--acl-default-policy", "deny") as dev:
        yield ApiClient(dev.http, ApiClient(dev.http).call("PUT", "/v1/acl/bootstrap")["SecretID"])


def create(operator, *words):
    return run(["gateway", "token", *words, "--http-addr", operator.registry, "--token", operator.token])


def registration(api, service, kind):
    port = 0 if kind in ("ingress-gateway", "api-gateway") else 8443
    return Registration(api, Gateway(service, service, sidecar_port=port, kind=kind))


@pytest.mark.parametrize(
    ("typed", "service", "kind"),
    [
        ("mesh", "mesh-gateway", "mesh-gateway"),
        ("ingress", "ingress-gateway", "ingress-gateway"),
        ("ingress --api", "api-gateway", "api-gateway"),
        ("egress", "terminating-gateway", "terminating-gateway"),
        ("egress --service Pay.out", "Pay.out", "terminating-gateway"),
    ],
)
def test_gateway_token_can_register_only_its_own_gateway(operator, capsys, typed, service, kind):
    assert create(operator, *typed.split()) == 0
    api = operator.with_token(capsys.readouterr().out.strip())
    own = registration(api, service, kind)
    own.register()
    own.report_health(True, "")
    own.deregister()
    with pytest.raises(ApiError, match="Permission denied"):
        registration(api, "other", kind).register()
    if kind != "mesh-gateway":
        with pytest.raises(ApiError, match="mesh:write"):
            registration(api, service, "mesh-gateway").register()


def test_second_gateway_token_reuses_policy_and_is_saved_with_mode_0600(operator, capsys, tmp_path):
    for name in ("a", "b"):
        assert create(operator, "mesh", "--service", "twice", "--out", str(tmp_path / name)) == 0
        assert stat.S_IMODE((tmp_path / name).stat().st_mode) == 0o600
        assert (tmp_path / name).read_text().strip() not in capsys.readouterr().out
    assert (tmp_path / "a").read_text() != (tmp_path / "b").read_text()


def test_token_is_deleted_if_output_file_cannot_be_written(operator, tmp_path):
    before = operator.get("/v1/acl/tokens")
    assert create(operator, "mesh", "--out", str(tmp_path / "missing/token")) == 1
    assert operator.get("/v1/acl/tokens") == before


def test_existing_policy_with_different_rules_is_not_reused(operator, capsys):
    operator.call("PUT", "/v1/acl/policy", None, {"Name": "gateway-mesh-wide", "Rules": 'acl = "write"'})
    assert create(operator, "mesh", "--service", "wide") == 2
    assert capsys.readouterr().out == ""
