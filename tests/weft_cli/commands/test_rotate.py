"""`weft operator rotate-management-token`: no interruption loses the token that works."""

from unittest.mock import Mock

import pytest

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import Unavailable
from weft.kernel.files import read_token, write_private
from weft_cli.program import run


class Servers:
    """`fault` strikes once: "before" or "after" the write, or an agent sends the request "twice"."""

    def __init__(self, fault):
        self.token, self.fault = "the-old-token", fault

    def call(self, api, body):
        fault, self.fault = self.fault, ""
        if api.token != self.token:
            raise ApiError(403, "ACL not found")
        if fault != "before":
            self.token = body["Token"]
        if fault == "twice":
            return self.call(api, body)
        if fault:
            raise Unavailable("no registry answers")
        return {"ManagementAccessorID": "an-accessor"}


@pytest.mark.parametrize("fault", ["before", "after", "twice"])
def test_rerun_completes_interrupted_rotation(tmp_path, monkeypatch, fault):
    servers, file = Servers(fault), tmp_path / "management.token"
    monkeypatch.setattr(ApiClient, "get", Mock(side_effect=ApiError(403, "ACL not found")))
    monkeypatch.setattr(ApiClient, "call", lambda api, _method, _path, _query, body: servers.call(api, body))
    write_private(file, servers.token.encode())
    command = ["operator", "rotate-management-token", f"--token-file={file}", f"--out={file}"]
    if fault != "twice":
        assert run(command) != 0
        assert servers.token in map(read_token, tmp_path.iterdir())
    assert run(command) == 0
    assert read_token(file) == servers.token != "the-old-token"
    assert list(tmp_path.iterdir()) == [file]
