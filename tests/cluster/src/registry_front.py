"""A token server (distribution's `docs/spec/auth/token.md`) and a proxy for a private registry.
The proxy drops one connection in the middle of a response.

Arguments: the listen address, and a directory with `ca.crt`, `server.crt` and `server.key`. The
file `passed` there records the numbers of dropped connections and of forwarded response bytes."""

import base64
import http.server
import json
import os
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.parse

ADDRESS, DIRECTORY = sys.argv[1:]
WIRE, TOKENS, REGISTRY = 5443, 5444, 5445
BREAKS_AFTER = 1 << 20
WANTED = "Basic " + base64.b64encode(b"diver:open sesame").decode()


def path(name):
    return os.path.join(DIRECTORY, name)


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def token(scopes):
    with open(path("server.crt")) as file:
        certificate = ssl.PEM_cert_to_DER_cert(file.read())
    header = {"typ": "JWT", "alg": "RS256", "x5c": [base64.b64encode(certificate).decode()]}
    access = []
    for scope in scopes:
        kind, name, actions = scope.split(":")
        access.append({"type": kind, "name": name, "actions": actions.split(",")})
    now = int(time.time())
    claims = {"iss": "reef", "sub": "diver", "aud": "registry", "jti": "1", "access": access}
    claims.update(exp=now + 300, nbf=now - 10, iat=now)
    signed = ".".join(encoded(json.dumps(part).encode()) for part in (header, claims))
    sign = ["openssl", "dgst", "-sha256", "-sign", path("server.key")]
    signature = subprocess.run(sign, input=signed.encode(), capture_output=True, check=True).stdout
    return signed + "." + encoded(signature)


class Tokens(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        known = self.headers.get("Authorization") == WANTED
        query = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
        answer = {"token": token(query.get("scope", []))} if known else {"details": "who are you?"}
        body = json.dumps(answer).encode()
        self.send_response(200 if known else 401)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Wire:
    def __init__(self):
        self.lock, self.breaks, self.bytes = threading.Lock(), 0, 0

    def note(self, count, breaks):
        with self.lock:
            self.bytes += count
            self.breaks += breaks
            with open(path("passed.new"), "w") as file:
                file.write(f"{self.breaks} {self.bytes}")
            os.replace(path("passed.new"), path("passed"))

    def answers(self, server, client):
        passed = 0
        while data := server.recv(1 << 14):
            client.sendall(data)
            passed += len(data)
            broken = passed > BREAKS_AFTER and self.breaks == 0
            self.note(len(data), int(broken))
            if broken:
                break

    def serve(self, client):
        with client, socket.create_connection((ADDRESS, REGISTRY)) as server:

            def requests():
                try:
                    while data := client.recv(1 << 14):
                        server.sendall(data)
                except OSError:
                    pass

            threading.Thread(target=requests, daemon=True).start()
            try:
                self.answers(server, client)
                client.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass


def main():
    tokens = http.server.ThreadingHTTPServer((ADDRESS, TOKENS), Tokens)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path("server.crt"), path("server.key"))
    tokens.socket = context.wrap_socket(tokens.socket, server_side=True)
    threading.Thread(target=tokens.serve_forever, daemon=True).start()
    wire = Wire()
    with socket.create_server((ADDRESS, WIRE)) as listener:
        while True:
            client, _ = listener.accept()
            threading.Thread(target=wire.serve, args=(client,), daemon=True).start()


main()
