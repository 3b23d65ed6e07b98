"""The site of docs/guides/public-site.md, built from the page's own blocks.

The machine `outside` has HAProxy, Pebble and the issuer. `back` and `front` have the gateways.
"""

import json
import os
import socket
import time

from tests.proving.client import CURL
from tests.proving.scene import CODE, Scene

PACKAGES = ("haproxy", "pebble", "chromium-driver", "python3-selenium", "libnss3-tools", "python3-jwt")
scene = Scene(
    "public",
    packages=(*PACKAGES, "python3-cryptography"),
    programs=("oauth2-proxy",),
    machines=("visitor",),
    by_name=True,
    on_request=True,
)
SHOP, ISSUER, USER = "shop.example.com", "http://login.example.org:8000", "ann@example.com"
VALID_S = 60
PEBBLE = {
    "listenAddress": ":14000",
    "managementListenAddress": ":15000",
    "certificate": "pebble.pem",
    "privateKey": "pebble.pem",
    "httpPort": 80,
    "certificateValidityPeriod": VALID_S,
}
# A binary Check, and the first two messages of a Watch as text.
CALLS = """
const call = (method, form, body) => fetch(`https://api.example.com/grpc.health.v1.Health/${method}`, {
  method: "POST", credentials: "include", body,
  headers: {"content-type": `application/${form}`, accept: `application/${form}`, "x-grpc-web": "1"}});
return (async () => {
  const check = new Uint8Array(await (await call("Check", "grpc-web", new Uint8Array(5))).arrayBuffer());
  const asked = btoa("\\0\\0\\0\\0\\n\\n\\bflapping");
  const watch = (await call("Watch", "grpc-web-text", asked)).body.getReader();
  let seen = "";
  while (seen.length < 14)
    seen += String.fromCharCode(...(await watch.read()).value).replace(/.{4}/g, atob);
  await watch.cancel();
  const statuses = [seen.charCodeAt(6), seen.charCodeAt(13)].sort();
  return [check[6], /grpc-status: ?0/.test(String.fromCharCode(...check)), ...statuses];
})();
"""


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    outside, visitor = mesh.add_host("outside"), mesh.machine("visitor")
    for host in (*mesh.hosts, outside):
        host.run(f"echo {outside.address} {SHOP} api.example.com login.example.org pebble.test >> /etc/hosts")
    trust = start_authorities(mesh, outside, visitor)
    ours = {
        "vm1": mesh.back.name,
        "vm2": mesh.front.name,
        "10.0.0.5": outside.address,
        "10.0.0.11": mesh.back.address,
        "10.0.0.12": mesh.front.address,
        "https://login.example.org": ISSUER,
        "COOKIE_SECRET": os.urandom(16).hex(),
        '"https://acme-v02.api.letsencrypt.org/directory"': f'"https://pebble.test:14000/dir"\n{trust}',
    }

    def block(name):
        text = guides.file("public-site", name)
        for old, new in ours.items():
            text = text.replace(old, new)
        return text

    mesh.back.write("oauth2-proxy.cfg", block("oauth2-proxy.cfg"))
    mesh.start(mesh.back, "oauth2-proxy", "oauth2-proxy --config oauth2-proxy.cfg")
    mesh.start(mesh.back, "store", "grpc_go site 127.0.0.1:9090 127.0.0.1:8080")
    as_operator = "set -e; export WEFT_HTTP_TOKEN_FILE=management.token\n"
    mesh.front.run(as_operator + block("weft machine add"))
    mesh.back.run("set -e\n" + block("weft enable"))
    for name in (f"site/{it}.hcl" for it in ("gateway", "certificate", "pages", "api")):
        mesh.front.write(name, block(name))
    mesh.front.run(as_operator + block("weft apply"))
    outside.write("haproxy.cfg", block("haproxy.cfg"))
    mesh.start(outside, "balancer", "haproxy -db -f haproxy.cfg")
    for host in (mesh.back, mesh.front):
        host.run("set -e\n" + block("weft machine token"))
    mesh.until(lambda: visitor.run(f"curl -sSf https://{SHOP}/robots.txt"), "the site has its certificate")


def start_authorities(mesh, outside, visitor):
    """Returns the line by which an entry trusts Pebble."""
    from tests.support.identity.pki import self_signed_pem

    chain, key = map(bytes.decode, self_signed_pem("pebble.test"))
    outside.write("pebble.pem", chain + key)
    outside.write("pebble.json", json.dumps({"pebble": PEBBLE}))
    mesh.start(outside, "acme", "env PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json")
    mesh.start(outside, "issuer", f"python3 {CODE}/tests/proving/issuer.py {ISSUER}")
    fetch = "curl -sSf --cacert pebble.pem https://pebble.test:15000/roots/0"
    visitor.write("/etc/ssl/certs/ca-certificates.crt", mesh.until(lambda: outside.run(fetch), "Pebble runs"))
    store = "-d sql:.pki/nssdb"
    visitor.run(
        f"mkdir -p .pki/nssdb && certutil {store} -A -t C -n pebble -i /etc/ssl/certs/ca-certificates.crt"
    )
    return f"CACertificates = {json.dumps(chain)}"


def serials(mesh):
    """HAProxy takes turns, so these handshakes reach both gateways."""
    ask = f"openssl s_client -connect {SHOP}:443 </dev/null 2>/dev/null | openssl x509 -noout -serial"
    return set(mesh.machine("visitor").run(f"for _ in $(seq 12); do {ask}; done").split())


@scene.step()
def renew_certificate(mesh):
    before = serials(mesh)
    mesh.until(lambda: len(now := serials(mesh)) == 1 and not now & before, "both gateways have a new one")


@scene.step()
def restart_gateways(mesh):
    for host in (mesh.back, mesh.front):
        host.run("systemctl restart weft-gateway@ingress")
        time.sleep(2)  # HAProxy's next check finds it


@scene.step()
def serve_port_80(mesh):
    """The drop-in of the ingress guide."""
    from tests.support.manual import guides

    path = "/etc/systemd/system/weft-gateway@ingress.service.d/ports.conf"
    for host in (mesh.back, mesh.front):
        host.write(path, guides.file("ingress", path), 0o644)
        host.run("systemctl daemon-reload")
    restart_gateways(mesh)
    entry = json.loads(mesh.get("/v1/config/api-gateway/api-gateway"))
    low = {"Name": "low", "Port": 80, "ProxyProtocolFrom": ["127.0.0.1"]}
    entry["Listeners"][2:] = [entry["Listeners"][0] | low]
    mesh.put("/v1/config", entry)
    ask = f"curl -sS --haproxy-protocol -H 'Host: {SHOP}' -w '%{{redirect_url}}' 127.0.0.1"
    mesh.until(lambda: mesh.front.run(ask) == f"https://{SHOP}/", "the gateway serves port 80")


@scene.finishes
def finish(mesh):
    line = f"/grpc.health.v1.Health/Check from [{mesh.machine('visitor').address}] as [{USER}]"
    count = mesh.journal(mesh.back).count(line)
    assert count, f"the application has not logged {line}"
    mesh.tell(f"public: the application logged {count} times: {line}")


def own_address():
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((SHOP, 443))
        return probe.getsockname()[0]


@scene.client(machine="visitor", source="")
def public_browser(log):
    from selenium import webdriver
    from selenium.webdriver.chrome.service import Service

    options = webdriver.ChromeOptions()
    for flag in ("headless", "no-sandbox", "disable-background-networking", "disable-component-update"):
        options.add_argument(f"--{flag}")
    options.add_argument("--disable-features=HttpsUpgrades")  # the gateway must redirect, not the browser
    os.environ["HOME"] = "/root"
    os.environ.pop("LD_PRELOAD", None)
    with webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options) as browser:
        browser.implicitly_wait(20)
        browser.get(f"http://{SHOP}/basket")
        browser.find_element("name", "email").send_keys(f"{USER}\n")
        while log.goes_on():
            shown = browser.find_element("id", "visitor").text, browser.current_url
            log.answered(shown, (f"[{own_address()}] [{USER}]", f"https://{SHOP}/basket"))
            log.answered(browser.execute_script(CALLS), [1, True, 1, 2])
            browser.refresh()


@scene.client(machine="visitor", source="")
def public_handshakes(log):
    """Each call verifies the certificate. oauth2-proxy allows this path to all, but names no user."""
    forged = ("-H", "X-Forwarded-For: 192.0.2.1", "-H", f"X-Auth-Request-Email: {USER}")
    page = f"<p id=visitor>[{own_address()}] []".encode()
    log.keep_pace(lambda: log.answered(log.run(*CURL, *forged, "-L", f"http://{SHOP}/robots.txt"), page))
