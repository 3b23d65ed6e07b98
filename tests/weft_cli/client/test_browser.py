"""Which browser `weft login` opens."""

import pytest

from tests.support.waiting import eventually
from weft_cli.client.browser import find_browser, open_in_browser


@pytest.mark.parametrize(
    ("variables", "command"),
    [
        ({}, []),
        ({"DISPLAY": ":0"}, ["xdg-open"]),
        ({"WAYLAND_DISPLAY": "wayland-0"}, ["xdg-open"]),
        ({"DISPLAY": "localhost:10", "SSH_CONNECTION": "192.0.2.1 1 192.0.2.2 22"}, []),
        ({"DISPLAY": ":0", "BROWSER": "lynx"}, []),
        ({"DISPLAY": ":0", "BROWSER": "missing:'unclosed:lynx:firefox -P work"}, ["firefox", "-P", "work"]),
        ({"DISPLAY": ":0", "BROWSER": "my browser"}, ["my browser"]),
    ],
)
def test_only_a_graphical_browser_on_this_machine_counts(variables, command, tmp_path, monkeypatch):
    for name in "xdg-open", "lynx", "firefox", "my browser":
        (tmp_path / name).touch(mode=0o700)
    for name in "DISPLAY", "WAYLAND_DISPLAY", "SSH_CONNECTION", "SSH_TTY", "BROWSER":
        monkeypatch.delenv(name, raising=False)
    for name, value in (variables | {"PATH": str(tmp_path)}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("sys.platform", "linux")
    assert find_browser() == command


@pytest.mark.parametrize(("placeholder", "prefix"), [((), ""), (("--app=%s",), "--app=")])
def test_address_reaches_the_browser_as_one_argument(placeholder, prefix, tmp_path):
    url, opened = "https://idp.example/?a=%s&b=$(c);'d", tmp_path / "opened"
    open_in_browser(["sh", "-c", 'echo "$# $1" > "$0"', str(opened), *placeholder], url)
    eventually(lambda: opened.exists() and opened.read_text() == f"1 {prefix}{url}\n", "the browser opens")
