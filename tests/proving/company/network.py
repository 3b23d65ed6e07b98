"""A company's network. Its machines have no route to the outside, and cannot resolve outside names.

    s1 s2 s3 vm1 vm2 west ── 10.0.0.0/24 ── edge ── 203.0.113.0/24 ── outside

`edge` forwards no packet. Its tinyproxy leads out, and its HAProxy lets visitors in.
"""

import json
import re
import shlex
import time
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.proving.booted_mesh import BootedMesh, each
from tests.proving.image import on_debian_13
from tests.support.other_programs import oidc_provider

PASSWORD = "proxy-password"
PROXY = f"http://weft:{PASSWORD}@proxy.corp.example:3128"
VARIABLES = {name: PROXY for it in ("http_proxy", "https_proxy", "all_proxy") for name in (it, it.upper())}
# Each use has a name of its own, so that the proxy's log tells them apart. The test itself asks only PROBE.
LOGIN_KEYS, SIDECAR_KEYS, ACME, PROVIDER, PROBE = OUTSIDE_NAMES = tuple(
    f"{it}.example.net" for it in ("login-keys", "sidecar-keys", "acme", "provider", "probe")
)
SHOP, BILLING = "shop.example.com", "billing.corp.example"
OUTSIDE_PREFIX = "203.0.113"
EDGE_OUTSIDE = f"{OUTSIDE_PREFIX}.100"
CALLBACK = "localhost:8550"

_TINYPROXY = f"""
Port 3128
LogFile "/root/tinyproxy.log"
LogLevel Connect
BasicAuth weft {PASSWORD}
ConnectPort 443
Filter "/root/allowed"
FilterDefaultDeny Yes
"""
_HAPROXY = """
defaults
  timeout connect 5s
  timeout client 1m
  timeout server 1m
"""
_WAY_IN = """
listen http
  bind {edge}:80
  server ingress {ingress}:9080
listen https
  bind {edge}:443
  server ingress {ingress}:9443
"""
_KEYS = """
frontend keys
  mode http
  bind {addresses} ssl crt /root/outside.pem
  http-request return content-type application/json file /root/jwks.json
"""
_BROWSER = """
import sys
from pathlib import PosixPath
from tests.support.other_programs.oidc_provider import Provider
print({provider!r}.sign_in(sys.argv[1]), end="")
"""


class CompanyNetwork:
    """All machines run, and none has Weft yet. The outside has an address for each of its names."""

    def __init__(self, inner, outer, tree):
        self.mesh = BootedMesh(inner, tree, vms=("vm1", "vm2"))
        self.west = inner.host("west", on_debian_13(tree))
        self.hosts = [*self.mesh.hosts, self.west]
        self.edge, self.outside = inner.host("edge"), outer.host("outside")
        self.edge.attach(outer, EDGE_OUTSIDE)
        self.addresses = {it: f"{OUTSIDE_PREFIX}.{outer.next_number()}" for it in OUTSIDE_NAMES}
        for host in (self.edge, self.outside):
            _set_names(host, self.addresses | {SHOP: EDGE_OUTSIDE})
        self.edge.run("echo 0 > /proc/sys/net/ipv4/ip_forward")
        self.edge.run(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=Corp -keyout root.key -out root.pem"
        )
        self.root = self.edge.run("cat root.pem")
        self._key = rsa.generate_private_key(65537, 2048)
        self.provider = oidc_provider.Provider(
            f"https://{PROVIDER}",
            (self.addresses[PROVIDER], 443),
            cert_file=Path("outside.pem"),
            key_file=Path("outside.pem"),
            ca_file=Path("root.pem"),
            redirect_uris=[f"http://{CALLBACK}/oidc/callback"],
        )
        self._start_outside()
        self._start_edge()
        each(self._prepare, self.hosts)

    def certify(self, *names):
        """A key, and its certificate from the company's root."""
        return self.edge.run(f"""
            openssl req -newkey rsa:2048 -nodes -subj /CN={names[0]} -keyout leaf.key -out leaf.csr &&
            echo subjectAltName={",".join(f"DNS:{it}" for it in names)} > leaf.ext && cat leaf.key &&
            openssl x509 -req -in leaf.csr -CA root.pem -CAkey root.key -extfile leaf.ext
        """)

    def jwt(self, issuer, key=None):
        now = int(time.time())
        claims = {"iss": f"https://{issuer}", "aud": "weft", "sub": "ada", "iat": now, "exp": now + 3600}
        return jwt.encode(claims, key or self._key, "RS256", {"kid": "1"})

    def sign_in(self, url):
        """Ada fills in the provider's forms from the outside, so the proxy's log has only Weft's requests.

        Returns the address to which the provider redirects her, or else its last page.
        """
        browser = _BROWSER.format(provider=self.provider)
        return self.outside.run(shlex.join(["python", "-c", browser, url]))

    def proxied(self):
        """Each request in the proxy's log, refused or not, as the names of its machine and its target."""
        names = {it.address: it.name for it in self.hosts}
        clients, requests = {}, set()
        log = self.edge.run("cat tinyproxy.log")
        for kind, connection, text in re.findall(r"(Connect|Request) \(file descriptor (\d+)\): (.*)", log):
            if kind == "Connect":
                clients[connection] = names[text]
            else:
                requests.add((clients[connection], text.split()[1].removesuffix(":443")))
        return requests

    def _start_outside(self):
        outside = self.outside
        for address in self.addresses.values():
            outside.run(f"ip addr add {address}/24 dev eth0")
        outside.write("root.pem", self.root)
        outside.write("outside.pem", self.certify(*OUTSIDE_NAMES))
        key = jwt.algorithms.RSAAlgorithm.to_jwk(self._key.public_key(), as_dict=True)
        outside.write("jwks.json", json.dumps({"keys": [key | {"kid": "1"}]}))
        keys = ",".join(f"{self.addresses[it]}:443" for it in (LOGIN_KEYS, SIDECAR_KEYS, PROBE))
        outside.write("haproxy.cfg", _HAPROXY + _KEYS.format(addresses=keys))
        outside.start("haproxy -db -f haproxy.cfg")
        pebble = {
            "listenAddress": f"{self.addresses[ACME]}:443",
            "managementListenAddress": f"{self.addresses[ACME]}:15000",
            "certificate": "outside.pem",
            "privateKey": "outside.pem",
            "httpPort": 80,
        }
        outside.write("pebble.json", json.dumps({"pebble": pebble}))
        outside.start("PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json")
        outside.write("provider.json", self.provider.settings())
        outside.start(f"{oidc_provider.program()} provider.json")
        for url in (f"{LOGIN_KEYS}/jwks", f"{ACME}/dir", f"{PROVIDER}/jwks"):
            self.mesh.until(lambda url=url: outside.run(f"curl -sSf --cacert root.pem https://{url}"), url)

    def _start_edge(self):
        edge = self.edge
        edge.write("allowed", "".join(f"^{it}$\n" for it in OUTSIDE_NAMES))
        edge.write("tinyproxy.conf", _TINYPROXY)
        edge.start("tinyproxy -d -c tinyproxy.conf")
        edge.write(
            "haproxy.cfg", _HAPROXY + _WAY_IN.format(edge=EDGE_OUTSIDE, ingress=self.mesh.front.address)
        )
        edge.start("haproxy -db -f haproxy.cfg")
        self.mesh.until(lambda: edge.run("ss -Hltn sport = 3128"), "tinyproxy listens")

    def _prepare(self, host):
        """As a company's image would be."""
        _set_names(host, {"proxy.corp.example": self.edge.address, BILLING: self.mesh.back.address})
        host.write("/usr/local/share/ca-certificates/corp.crt", self.root, 0o644)
        host.run("update-ca-certificates")
        host.variables |= VARIABLES
        host.write(".curlrc", 'noproxy = "*"\n')  # the test's own calls; Weft gets no such exception
        settings = " ".join(map("=".join, VARIABLES.items()))
        host.write("/etc/systemd/system.conf.d/proxy.conf", f"[Manager]\nDefaultEnvironment={settings}\n")
        host.run("systemctl daemon-reload")


def _set_names(host, addresses):
    """The machine resolves only these."""
    lines = [f"{address} {name}\n" for name, address in ({"localhost": "127.0.0.1"} | addresses).items()]
    host.write("/etc/hosts", "".join(lines), 0o644)
    host.write("/etc/resolv.conf", "", 0o644)
