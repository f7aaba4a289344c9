"""An OpenID Connect provider that signs in whomever the test describes, also with invalid tokens.

    provider.py ADDRESS

It works in the current directory. claims.json has the claims that replace those of a valid ID token. Deleting key.pem rotates the key. At any address
but 127.0.0.1 it uses HTTPS, and tls.pem is its certificate.
"""

import base64
import hashlib
import http.server
import json
import pathlib
import secrets
import ssl
import subprocess
import sys
import time
import urllib.parse

ADDRESS = sys.argv[1]
ISSUER = f"{'http' if ADDRESS == '127.0.0.1' else 'https'}://{ADDRESS}:9443"
CODES = {}


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def openssl(line, data=None):
    return subprocess.run(["openssl", *line.split()], input=data, capture_output=True, check=True).stdout


def public_key(path="key.pem"):
    if not pathlib.Path(path).exists():
        openssl(f"genrsa -out {path} 2048")
    modulus = encode(bytes.fromhex(openssl(f"rsa -in {path} -noout -modulus").decode().split("=")[1]))
    return {"kty": "RSA", "use": "sig", "kid": modulus[:12], "n": modulus, "e": "AQAB"}


def id_token(nonce):
    changes = json.loads(pathlib.Path("claims.json").read_text())
    algorithm, key, now = changes.pop("alg", "RS256"), changes.pop("key", "key.pem"), int(time.time())
    claims = {"iss": ISSUER, "aud": "shoal", "sub": changes["email"].lower(), "iat": now, "exp": now + 300, "nonce": nonce, "email_verified": True, **changes}
    public_key(key)

    text = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": algorithm, "kid": public_key()["kid"]}, claims])
    return f"{text}.{'' if algorithm == 'none' else encode(openssl(f'dgst -sha256 -sign {key}', text.encode()))}"


class Handler(http.server.BaseHTTPRequestHandler):
    def reply(self, status, body, **headers):
        data = json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", "Content-Length": len(data), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    def do_GET(self):
        path, _, query = self.path.partition("?")
        if path == "/authorize":
            code, asked = secrets.token_hex(), dict(urllib.parse.parse_qsl(query))
            CODES[code] = asked
            self.reply(302, {}, Location=f"{asked['redirect_uri']}?code={code}&state={asked['state']}")
        elif path == "/keys":
            self.reply(200, {"keys": [public_key()]})
        else:
            self.reply(200, {
                "issuer": ISSUER, "authorization_endpoint": f"{ISSUER}/authorize", "token_endpoint": f"{ISSUER}/token", "jwks_uri": f"{ISSUER}/keys",
                "response_types_supported": ["code"], "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["RS256", "none"],
                # As in Authelia, this client may use only one of them.
                "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
            })

    def do_POST(self):
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        if urllib.parse.unquote(login) not in ["shoal:client-secret", "shoal:client~secret"]:
            self.reply(401, {"error": "invalid_client"})
        elif (asked := CODES.pop(form["code"], {})).get("code_challenge") != encode(hashlib.sha256(form["code_verifier"].encode()).digest()):
            self.reply(400, {"error": "invalid_grant"})
        else:
            self.reply(200, {"access_token": "unused", "token_type": "Bearer", "id_token": id_token(asked["nonce"])})

    def log_message(self, *_):
        pass


server = http.server.ThreadingHTTPServer((ADDRESS, 9443), Handler)
if ISSUER.startswith("https"):
    extensions = f"-addext subjectAltName=IP:{ADDRESS} -addext basicConstraints=CA:FALSE"
    openssl(f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=provider -keyout tls.key -out tls.pem {extensions}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("tls.pem", "tls.key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
print(ISSUER, flush=True)
server.serve_forever()
