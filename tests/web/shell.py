"""Types a line into the page's shell, and prints the screen updates until one contains WANTED or the shell ends.

    shell.py ADDRESS PATH COOKIE LINE WANTED
"""

import json
import socket
import ssl
import sys

address, path, cookie, line, wanted = sys.argv[1:]
host, port = address.split(":")
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
stream = context.wrap_socket(socket.create_connection((host, port), timeout=60)).makefile("rwb")
stream.write(
    f"GET {path} HTTP/1.1\r\nHost: {address}\r\nOrigin: https://{address}\r\nCookie: {cookie}\r\nConnection: Upgrade\r\n"
    "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode()
)
stream.flush()
assert b" 101 " in stream.readline()
while stream.readline().strip():
    pass

message = json.dumps({"text": line + "\n"}).encode()
assert len(message) < 126
# A text frame whose mask is zero.
stream.write(bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message)
stream.flush()

CLOSE = 0x88
while (header := stream.read(2)) and header[0] != CLOSE:
    length = header[1] if header[1] < 126 else int.from_bytes(stream.read(2 if header[1] == 126 else 8), "big")
    update = stream.read(length).decode()
    print(update)
    if wanted in update:
        break
