"""`weft doctor` asks a server directly, and gives its token only to one of the cluster."""

from pathlib import Path

import pytest

from tests.support.processes import free_port
from tests.weft_cli.fake_api import FakeRegistry
from weft_cli.program import run
from weft_doctor.cluster import Reachability
from weft_doctor.servers import probe_servers


@pytest.mark.parametrize(
    ("root", "is_stranger", "gets_token"), [("ours", False, True), ("other", True, False), ("", False, False)]
)
def test_acl_token_is_sent_only_to_tls_verified_server(
    fake: FakeRegistry, tmp_path: Path, root: str, is_stranger: bool, gets_token: bool
) -> None:
    ours = tmp_path / "ours"
    for name in ("ours", "other"):
        (tmp_path / name).mkdir()
        assert run(["tls", "ca", "create", "--dir", str(tmp_path / name)]) == 0
    assert run(["tls", "cert", "create", "--node", "s1", "--dir", str(ours)]) == 0
    fake.prove(ours / "dc1-server-s1.pem", ours / "dc1-server-s1-key.pem")
    fake.answers("10.0.0.1:8300", "/v1/status/leader")
    fake.answers(["10.0.0.1:8300"], "/v1/status/peers")
    fake.answers({"TrustDomain": "a.consul", "ClusterID": "one"})
    pem = (tmp_path / root / "weft-server-ca.pem").read_text() if root else ""

    found, closed = probe_servers([fake.address, f"127.0.0.1:{free_port()}"], pem, "secret")

    assert (found.leader, found.has_unknown_root) == ("10.0.0.1:8300", is_stranger)
    assert ("GET /v1/agent/condition" in fake.asked) == gets_token
    assert found.cluster == ("one" if gets_token else "a.consul")
    assert closed.reach is Reachability.REFUSES
