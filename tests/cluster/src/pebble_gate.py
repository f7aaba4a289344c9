"""A TLS proxy for pebble that withholds one response. See `Pebble::hold` in pebble.rs.

Arguments: ADDRESS PORT CA_PORT. The files are in the working directory.
"""
import http.client
import http.server
import json
import os
import pathlib
import ssl
import sys
import threading

address, port, ca_port = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
client = ssl.create_default_context(cafile="tls.pem")
lock = threading.Lock()


def take_rule(path):
    """Returns whether the request is held, and whether it is forwarded."""
    with lock:
        if os.path.exists("rule"):
            prefix, forward = json.loads(pathlib.Path("rule").read_text())
            if path.startswith(prefix):
                os.remove("rule")
                return True, forward
    return False, True


class Handler(http.server.BaseHTTPRequestHandler):
    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_held, forward = take_rule(self.path)
        if forward:
            ca = http.client.HTTPSConnection(address, ca_port, context=client)
            ca.request(self.command, self.path, body, dict(self.headers))
            response = ca.getresponse()
            body = response.read()
        if is_held:
            pathlib.Path("held").touch()
            threading.Event().wait()
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = relay


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("tls.pem", "tls.key")
server = http.server.ThreadingHTTPServer((address, port), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
