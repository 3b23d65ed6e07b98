"""An OpenID Connect issuer. Its form signs in any name. The argument is its URL."""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

URL, KEY = sys.argv[-1], rsa.generate_private_key(65537, 2048)
ENDPOINTS = {it: f"{URL}/{it}" for it in ("authorization_endpoint", "token_endpoint", "jwks_uri")}


class Issuer(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/.well-known/openid-configuration":
            self.answer(json.dumps({"issuer": URL, **ENDPOINTS}))
        elif self.path == "/jwks_uri":
            self.answer(f'{{"keys": [{jwt.algorithms.RSAAlgorithm.to_jwk(KEY.public_key())}]}}')
        else:
            self.answer("<form method=post><input name=email></form>", "text/html")

    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if self.path == "/token_endpoint":
            self.answer(
                json.dumps({"access_token": "none", "token_type": "Bearer", "id_token": form["code"]})
            )
            return
        asked = dict(parse_qsl(urlsplit(self.path).query))
        claims = {"iss": URL, "aud": asked["client_id"], "exp": int(time.time()) + 86400, "sub": "1", **form}
        query = urlencode({"state": asked["state"], "code": jwt.encode(claims, KEY, "RS256")})
        self.send_response(303)
        self.send_header("Location", f"{asked['redirect_uri']}?{query}")
        self.end_headers()

    def answer(self, text, kind="application/json"):
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.end_headers()
        self.wfile.write(text.encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("", urlsplit(URL).port), Issuer).serve_forever()
