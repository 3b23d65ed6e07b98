"""Where a running command looks for a new token."""

import os

import click
import pytest

from weft.api_client.client import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES, ApiClient
from weft.api_client.token_source import TokenSource
from weft.kernel.files import write_private
from weft_cli.client.api_options import api_options


def source_of(*flags):
    command = click.command()(api_options(lambda api: TokenSource(api)))
    return command.main(flags, standalone_mode=False)


@pytest.fixture
def file(tmp_path):
    write_private(tmp_path / "token", b"old\n")
    return tmp_path / "token"


def test_only_another_token_in_the_file_is_news(file):
    source = source_of(f"--token-file={file}")
    found = [source.read_file()]
    for content in (b"", b"new\n", b"old"):
        write_private(file, content)
        found.append(source.read_file())
    file.unlink()
    assert [*found, source.read_file()] == ["", "", "new", "", ""]


@pytest.mark.parametrize("variable", TOKEN_FILE_VARIABLES)
def test_file_of_the_environment_is_followed_unless_a_token_overrides_it(file, monkeypatch, variable):
    monkeypatch.setenv(variable, str(file))
    assert (source_of().file, source_of("--token=given").file) == (file, None)
    monkeypatch.setenv(TOKEN_VARIABLES[0], "given")
    assert (source_of().file, source_of(f"--token-file={file}").file) == (None, file)


def test_pipe_is_not_read_again(tmp_path):
    api = ApiClient("127.0.0.1:1", "old")
    api.token_file = tmp_path / "pipe"
    os.mkfifo(api.token_file, 0o600)
    assert TokenSource(api).read_file() == ""


def test_given_token_never_gives_way_to_a_login_or_a_local_secret(monkeypatch):
    monkeypatch.setattr("weft.api_client.login_store.token_for", lambda _: "first")
    given = TokenSource(ApiClient("127.0.0.1:1", "given"))
    logged_in = TokenSource(ApiClient("127.0.0.1:1"))
    monkeypatch.setattr("weft.api_client.login_store.token_for", lambda _: "second")
    assert (given.look_up(), logged_in.look_up()) == ("", "second")
