"""Today's command line decides by codes, at a follower and beside released servers and sidecars."""

import json

import pytest

from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.processes import free_port
from tests.support.released import EACH_RELEASE, FOURTH_RELEASE, released_weft
from tests.support.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from weft.kernel import codes
from weft.kernel.codes import Code, Coded
from weft_cli.client.api import ApiClient, ApiError
from weft_cli.program import run


def test_follower_passes_on_the_leaders_code(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        cluster.leader()
        status, headers, _ = cluster.followers()[0].call("GET", "/v1/peering/west")
        assert (status, codes.from_headers(headers)) == (404, Coded(Code.NOT_FOUND))


def test_errors_of_a_released_server_get_their_codes(tmp_path):
    def code_of(line, token=TOKEN, body=None):
        api = ApiClient(server.told["http"], token)
        with pytest.raises(ApiError) as refused:
            api.call(*line.split(), body=body)
        assert codes.HEADER not in api.response_headers
        return refused.value.coded

    with running_servers(tmp_path, 1, released_weft(tmp_path, FOURTH_RELEASE)) as cluster:
        server = cluster.leader()
        assert code_of("GET /v1/no-such-path") == Coded(Code.UNKNOWN_ENDPOINT)
        assert code_of("GET /v1/config/no-such-kind") == Coded(Code.UNKNOWN_KIND)
        assert code_of("GET /v1/config/rate-limit") == Coded(Code.UNKNOWN_KIND)
        assert code_of("GET /v1/peering/west") == Coded(Code.NOT_FOUND)
        assert code_of("POST /v1/peering/token", body={"PeerName": "West!"}) == Coded(Code.INVALID_PEER_NAME)
        assert code_of("POST /v1/acl/logout", "no-such-token") == Coded(Code.TOKEN_UNKNOWN)
        assert code_of("PUT /v1/kv/a", "") == Coded(Code.PERMISSION_DENIED, {"name": "a"})


@pytest.mark.parametrize("commit", EACH_RELEASE)
def test_drain_reads_the_progress_of_a_released_server_and_sidecar(tmp_path, capsys, commit):
    site, weft, ready = (
        SmallCluster(tmp_path, "east", "west"),
        released_weft(tmp_path, commit),
        tmp_path / "ready",
    )
    with site.processes:
        dev = f"dev --http-port={site.http} --grpc-port={site.grpc} --dns-port=-1 --ready-file={ready}"
        site.processes.start("dev", [*weft, *dev.split()])
        eventually(ready.exists, "the server starts", WITHIN_S)
        proxy = {"SidecarService": {"Port": free_port()}}
        credential = site.api.register({"Name": "shop", "Port": site.app, "Connect": proxy})
        (file := tmp_path / "credential").touch(0o600)
        file.write_text(json.dumps(credential))
        site.processes.start("sidecar", [*weft, "sidecar", f"--credential={file}"])
        assert run(["drain", "shop", "--keep", "--format=json", f"--http-addr={site.api.http}"]) == 0
        assert json.loads(capsys.readouterr().out)["Open"] == 0
