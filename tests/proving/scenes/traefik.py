"""Traefik takes its routes from tags, as docs/guides/traefik.md says. One tag has 3,000 characters."""

import json
import random
import time

from tests.proving.client import CURL
from tests.proving.scene import Scene

scene = Scene("traefik", packages=("curl",), programs=("traefik",), by_name=True)
TAG_CHARACTERS = 3000
PAGE = "the storefront\n"
URL = "http://127.0.0.1:8000/page"
HOSTS = [f"shop-{number:03}.example" for number in range(100)]


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    token = mesh.token("traefik", guides.file("traefik", "traefik.hcl"))
    mesh.front.write(
        "/etc/traefik/traefik.yml",
        guides.file("traefik", "/etc/traefik/traefik.yml").replace("SECRET", token),
    )
    mesh.start(mesh.front, "traefik", "traefik")
    mesh.back.write("/srv/storefront/page", PAGE)
    mesh.start(mesh.back, "storefront", "python3 -m http.server --directory /srv/storefront 9001")
    change_long_tag(mesh)


@scene.step()
def change_long_tag(mesh):
    """The new host is at the very end of the tag."""
    from tests.support.manual import guides

    last = f"{mesh.chance.getrandbits(64):016x}.example"
    rule = "traefik.http.routers.storefront.rule=" + " || ".join(f"Host(`{it}`)" for it in HOSTS)
    end = f" || Host(`{last}`)"
    tag = rule.ljust(TAG_CHARACTERS - len(end)) + end
    assert len(tag) == TAG_CHARACTERS
    service = json.loads(guides.file("traefik", "storefront.json"))
    service["Tags"] = [tag if ".rule=" in it else it for it in service["Tags"]]
    get = f"curl -sS --max-time 20 --header 'Host: {last}' {URL}"
    assert mesh.front.run(get, check=False) != PAGE, f"Traefik routes {last} without its tag"
    mesh.back.write("storefront.json", json.dumps(service))
    mesh.back.run("weft services register storefront.json --token-file team.token")
    since = time.monotonic()
    mesh.until(lambda: mesh.front.run(get) == PAGE, f"Traefik routes {last}")
    mesh.tell(
        f"traefik: routes by a new tag of {len(tag):,} characters after {time.monotonic() - since:.1f} s"
    )


@scene.client()
def traefik_pages(log):
    while log.goes_on(0.5):
        log.answered(log.run(*CURL, "--header", f"Host: {random.choice(HOSTS)}", URL), PAGE.encode())
