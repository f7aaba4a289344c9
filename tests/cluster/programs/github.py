"""A GitHub Enterprise Server on port 3000, on which every repository is the working directory.

Each commit has passed one check, and each repository has a pull request by a user who may not
write. The status and path of each request to the API are appended to the file in the argument."""

import functools
import gzip
import hashlib
import http.server
import json
import subprocess
import sys

READER = {"id": 2, "login": "reader", "type": "User"}
HEAD, BASE = ({"ref": name, "repo": {"id": 1}} for name in ("topic", "main"))
ANSWERS = {
    "user": {"id": 1, "login": "team"},
    "runs": {"workflow_runs": []},
    "check-runs": {"check_runs": [{"name": "test", "status": "completed", "conclusion": "success"}]},
    "status": {"statuses": []},
    "pulls": [{"number": 1, "state": "open", "head": HEAD, "base": BASE, "user": READER, "labels": []}],
    "permission": {"permission": "read", "user": READER},
}
LOG = open(sys.argv[1], "ab", buffering=0)


@functools.cache
def upload_pack(request: bytes, *flags: str) -> bytes:
    command = ["git", "upload-pack", "--stateless-rpc", *flags, "."]
    return subprocess.run(command, input=request, stdout=subprocess.PIPE, check=False).stdout


class GitHub(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        name = self.path.split("?")[0].rsplit("/", 1)[1]
        if name == "refs":
            refs = b"001e# service=git-upload-pack\n0000" + upload_pack(b"", "--advertise-refs")
            self.reply(200, refs, "x-git-upload-pack-advertisement")
        else:
            self.reply(200 if name in ANSWERS else 404, json.dumps(ANSWERS.get(name, {})).encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.endswith("/git-upload-pack"):
            body = gzip.decompress(body) if self.headers["Content-Encoding"] else body
            self.reply(200, upload_pack(body), "x-git-upload-pack-result")
        else:
            self.reply(201, b"{}")

    def reply(self, status: int, body: bytes, kind: str = "json") -> None:
        etag = f'"{hashlib.sha256(body).hexdigest()}"'
        if status == 200 and self.headers["If-None-Match"] == etag:
            status, body = 304, b""
        if self.path.startswith("/api/v3/"):
            LOG.write(f"{status} {self.path}\n".encode())

        self.send_response_only(status)
        self.send_header("Content-Type", f"application/{kind}")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", etag)
        self.end_headers()
        self.wfile.write(body)


http.server.ThreadingHTTPServer.request_queue_size = 256
http.server.ThreadingHTTPServer(("127.0.0.1", 3000), GitHub).serve_forever()
