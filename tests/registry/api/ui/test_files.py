"""The UI's files, and who gets them."""

import pytest
from yarl import URL

from registry.ui.files import FOLDER
from registry.ui.settings import UiSettings, parse_public_address
from tests.support.control_plane.registry import running_registry
from weft.kernel.errors import ConfigError

LINK = {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate", "Sec_Fetch_Dest": "document"}


async def test_ui_files_are_served_with_compression_and_etag(client):
    for file in FOLDER.rglob("*.*"):
        path = f"/ui/{file.relative_to(FOLDER)}"
        status, headers, body = await client.call("GET", path)
        assert (status, body, headers["Content-Encoding"]) == (200, file.read_bytes(), "gzip")
        assert "trusted-types 'none'" in headers["Content-Security-Policy"]
        tag = headers.get("ETag") or headers["Etag"]
        assert (await client.call("GET", path, If_None_Match=f'"old", {tag}'))[::2] == (304, b"")
    _, headers, body = await client.call(
        "GET", "/ui/nodes", Accept_Encoding="identity", If_None_Match='"old"'
    )
    assert "Content-Encoding" not in headers
    assert body == (FOLDER / "index.html").read_bytes()


async def test_path_traversal_outside_ui_directory_returns_404(client):
    for name in ("../files.py", "%2e%2e%2ffiles.py", "lib/", "missing.js"):
        async with client.http.get(URL(client.url(f"/ui/{name}"), encoded=True)) as answer:
            assert answer.status == 404, name
    assert (await client.call("POST", "/ui/"))[0] == 405


async def test_cross_site_navigation_is_allowed_only_to_ui_pages(client):
    for path in ("/", "/ui", "/ui/node?name=n1"):
        assert b"<html" in (await client.call("GET", path, Accept="text/html", **LINK))[2]
    assert (await client.call("GET", "/v1/catalog/nodes", **LINK))[0] == 403
    assert (await client.call("GET", "/ui/", **LINK | {"Sec_Fetch_Dest": "iframe"}))[0] == 403
    assert (await client.call("GET", "/ui/", Host="rebound.example", **LINK))[0] == 403


async def test_provider_redirect_moves_its_parameters_to_the_fragment(client):
    url = URL(client.url("/ui/oidc/callback?code=a%2Fb&state=%0D%0A"), encoded=True)
    headers = {name.replace("_", "-"): it for name, it in LINK.items()}
    async with client.http.get(url, headers=headers, allow_redirects=False) as answer:
        assert (answer.status, answer.headers["Location"]) == (302, "../#oidc?code=a%2Fb&state=%0D%0A")


async def test_the_ui_can_be_turned_off():
    async with running_registry(ui=UiSettings(enabled=False)) as client:
        status, _, body = await client.call("GET", "/ui/")
        assert status == 404 and b"--no-ui" in body
        assert b"/v1/" in (await client.call("GET", "/", Accept="text/html"))[2]


@pytest.mark.parametrize(
    ("text", "origin", "prefix"),
    [
        ("HTTPS://Ops.Example:443/tools/weft/ui/", "https://ops.example", "/tools/weft"),
        ("http://[::1]:8080/", "http://[::1]:8080", ""),
        ("https://bücher.example", "https://xn--bcher-kva.example", ""),
    ],
)
def test_ui_origin_is_normalized_to_browser_form(text, origin, prefix):
    found = parse_public_address(text)
    assert (found.origin, found.prefix) == (origin, prefix)


@pytest.mark.parametrize(
    "text", ["", "ops.example", "https://*", "https://a:x", "https://a/v1", "https://a/?b"]
)
def test_a_bad_origin_is_refused(text):
    with pytest.raises(ConfigError, match="--ui-origin"):
        parse_public_address(text)
