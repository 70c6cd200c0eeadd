"""An issuer of OpenID Connect with one token. tests/deploy/roles.py has a real one, which needs root."""

import base64
import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def openssl(line, data=None):
    return subprocess.check_output(["openssl", *line.split()], input=data)


def start_issuer(url):
    openssl("genrsa -out issuer.key 2048")
    modulus = openssl("rsa -in issuer.key -noout -modulus").decode().strip().removeprefix("Modulus=")
    key = {"kty": "RSA", "kid": "1", "alg": "RS256", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}
    pages = {"/.well-known/openid-configuration": {"issuer": url, "jwks_uri": f"{url}/keys"}, "/keys": {"keys": [key]}}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(pages[self.path]).encode())

    server = ThreadingHTTPServer(("127.0.0.1", urlsplit(url).port), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def new_token(url, subject):
    claims = {"iss": url, "aud": "tercet", "sub": subject, "exp": int(time.time()) + 3_600}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    return f"{text}.{encode(openssl('dgst -sha256 -sign issuer.key', text.encode()))}"
