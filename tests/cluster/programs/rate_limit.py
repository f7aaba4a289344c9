"""A proxy on port 5001 for the registry on 127.0.0.1:5000.

While the file in its argument exists, it answers each download of a manifest of `web` with 429."""

import http.client
import http.server
import os
import sys


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.command == "GET" and "/web/manifests/" in self.path and os.path.exists(sys.argv[1]):
            self.send_error(429)
            return

        registry = http.client.HTTPConnection("127.0.0.1", 5000)
        headers = {name: ", ".join(self.headers.get_all(name, [])) for name in self.headers}
        registry.request(self.command, self.path, headers=headers)
        response = registry.getresponse()
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.read())

    do_HEAD = do_GET

    def handle(self) -> None:
        # A client tries TLS first, and would wait for the end of a request line.
        if self.rfile.peek(1)[:1] != b"\x16":
            super().handle()

    def log_message(self, *_: object) -> None:
        pass


http.server.ThreadingHTTPServer(("", 5001), Proxy).serve_forever()
