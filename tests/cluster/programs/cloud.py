"""A fake of the APIs of Hetzner Cloud and DigitalOcean, and of the external driver's protocol.

    cloud.py POOL

POOL is a JSON list of test servers, each with its "address" and the "shell" command that runs a script there. Creating a server
applies its user data to one of them. Pages have two items, and DigitalOcean lists and tags a new droplet late.

It works in the current directory, and prints its URL. state.json has its state. faults.json, which it reads for each request, may have:

    kill_at     the number of the request after which the process in the file "pid" is killed, without an answer
    rough       true: every seventh request gets 429, and the answer to the first change of each kind is lost
    refuse      the error code for every creation
    fail        true: the action of a creation fails
    impostor    true: a server ignores the host key of its user data
"""

import http.server
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import time
import urllib.parse
from typing import Any

Json = dict[str, Any]
POOL: list[Json] = json.loads(sys.argv[1])
STATE: Json = {"servers": [], "firewalls": [], "keys": [], "tags": [], "actions": [], "requests": 0, "creations": 0, "unprotected": 0}
LOST: set[tuple[str, str]] = set()
LIST_DELAY, TAG_DELAY = 0.3, 0.6
CREATED = "2026-01-01T00:00:00Z"
LOCATION = {"id": 1, "name": "fsn1"}
TYPES = [
    {"id": number, "name": name, "cores": 2, "memory": memory, "disk": 40, "architecture": architecture, "deprecation": None,
     "prices": [{"location": "fsn1", "price_monthly": {"net": price, "gross": price}}]}
    for number, name, memory, architecture, price in [(1, "big", 8, "x86", "9.5000"), (2, "arm", 4, "arm", "3.0000"), (3, "small", 4, "x86", "4.0000")]
]
SIZES = [
    {"slug": own["name"], "memory": own["memory"] * 1024, "vcpus": 2, "disk": 40, "regions": ["fra1"], "available": own["architecture"] == "x86",
     "price_monthly": float(own["prices"][0]["price_monthly"]["net"])}
    for own in TYPES
]
BOOT = """set -e; mkdir -p /etc/ssh; cd /etc/ssh; rm -f shoal_host_key* ssh_host_ed25519_key*; umask 077
cat >ssh_host_ed25519_key; hostname "$0"; ln -sf /etc/ssh/ssh_host_ed25519_key /run/sshd-test/key; kill -HUP 1"""


class Refusal(Exception):
    """Its arguments are the status, the error code and the message."""


def faults() -> Json:
    return json.loads(pathlib.Path("faults.json").read_text())


def add(kind: str, item: Json) -> Json:
    # Hetzner's IDs exceed 32 bits.
    item["id"] = (1 << 33) + time.monotonic_ns() // 1000 % (1 << 40)
    STATE[kind].append(item)
    return item


def find(kind: str, wanted: str) -> Json:
    for item in STATE[kind]:
        if str(item["id"]) == wanted:
            return item
    raise Refusal(404, "not_found", f"not found in {kind}")


def run(server: Json, script: str, text: str = "") -> None:
    for slot in POOL:
        if slot["address"] == server["address"]:
            subprocess.run([*slot["shell"], "-c", script, server["name"]], input=text, text=True, check=True)


def create(body: Json, kind: str, is_protected: bool) -> tuple[Json, Json]:
    if code := faults().get("refuse"):
        raise Refusal(422, code, code.replace("_", " "))
    used = [own["address"] for own in STATE["servers"]]
    free = [slot["address"] for slot in POOL if slot["address"] not in used]
    user_data, fails = body.pop("user_data", None), faults().get("fail", False)
    address = free[0] if user_data else "192.0.2.1"
    server = add("servers", body | {"kind": kind, "address": address, "at": time.time(), "off": fails})
    if user_data:
        STATE["creations"] += 1
        STATE["unprotected"] += not (is_protected and body["ssh_keys"])
        if not faults().get("impostor"):
            run(server, BOOT, json.loads(user_data.removeprefix("#cloud-config"))["ssh_keys"]["ed25519_private"])
    return server, add("actions", {"fails": fails})


def power_off(server: Json) -> Json:
    run(server, "test -d /run/sshd-test && { kill -9 -1 || true; }")
    server["off"] = True
    return add("actions", {"fails": False})


def delete(server: Json) -> Json:
    STATE["servers"].remove(server)
    return power_off(server)


def page(key: str, items: list[Json], query: dict[str, str]) -> Json:
    items = [own for own in items if query.get("name") in (None, own.get("name"))]
    number = int(query.get("page", "1"))
    following = number + 1 if len(items) > 2 * number else None
    links = {"pages": {"next": f"/?page={following}"}} if following else {}
    pagination = {"page": number, "next_page": following, "per_page": 2}
    return {key: items[2 * number - 2 : 2 * number], "links": links, "meta": {"pagination": pagination, "total": len(items)}}


def hetzner(method: str, path: list[str], query: dict[str, str], body: Json, agent: str) -> Json:
    def show(own: Json) -> Json:
        status = "off" if own["off"] else "running" if time.time() > own["at"] + LIST_DELAY else "initializing"
        network = {"ipv4": {"ip": own["address"]}, "ipv6": {"ip": "2001:db8::/64"}}
        kind = next(kind for kind in TYPES if own["kind"] in (kind["name"], kind["id"]))
        # The API no longer has this field, but Debian's client needs it.
        old = {"datacenter": {"name": "fsn1-dc14", "location": LOCATION}} if agent.startswith("hcloud") else {}
        return old | {"id": own["id"], "name": own["name"], "status": status, "created": CREATED, "public_net": network, "private_net": [],
                      "server_type": kind, "location": LOCATION, "image": {"name": "debian-13"}, "labels": own.get("labels") or {}}

    def action(own: Json, is_new: bool = True) -> Json:
        error = {"code": "action_failed", "message": "Action failed"} if own["fails"] and not is_new else None
        return {"id": own["id"], "status": "running" if is_new else "error" if error else "success", "error": error, "started": CREATED}

    def unique(kind: str, field: str) -> None:
        if any(own[field] == body[field] for own in STATE[kind]):
            raise Refusal(409, "uniqueness_error", f"{field} is already used")

    match method, path:
        case "GET", ["pricing"]:
            return {"pricing": {"currency": "EUR"}}
        case "GET", ["server_types" | "images" | "ssh_keys" | "firewalls" | "servers" as key]:
            images = [{"id": 1, "name": "debian-13", "created": CREATED}]
            lists = {"server_types": TYPES, "images": images, "ssh_keys": STATE["keys"], "firewalls": STATE["firewalls"]}
            return page(key, lists[key] if key in lists else [show(own) for own in STATE["servers"]], query)
        case "GET", ["actions", wanted]:
            return {"action": action(find("actions", wanted), False)}
        case "GET", ["actions"]:
            return {"actions": [action(own, False) for own in STATE["actions"]]}
        case "POST", ["ssh_keys"]:
            unique("keys", "public_key")
            return {"ssh_key": add("keys", body)}
        case "POST", ["firewalls"]:
            unique("firewalls", "name")
            return {"firewall": add("firewalls", body), "actions": []}
        case "POST", ["firewalls", wanted, "actions", "set_rules"]:
            find("firewalls", wanted).update(body)
            return {"actions": [action(add("actions", {"fails": False}))]}
        case "DELETE", ["firewalls", wanted]:
            STATE["firewalls"].remove(find("firewalls", wanted))
            return {}
        case "POST", ["servers"]:
            unique("servers", "name")
            server, started = create(body, body["server_type"], len(body.get("firewalls") or []) == 2)
            return {"server": show(server), "action": action(add("actions", {"fails": False})), "next_actions": [action(started)]}
        case "GET" | "PUT", ["servers", wanted]:
            find("servers", wanted).update(body)
            return {"server": show(find("servers", wanted))}
        case "POST", ["servers", wanted, "actions", "poweroff"]:
            return {"action": action(power_off(find("servers", wanted)))}
        case "DELETE", ["servers", wanted]:
            return {"action": action(delete(find("servers", wanted)))}
    raise Refusal(400, "invalid_input", f"unknown request {method} {path}")


def digitalocean(method: str, path: list[str], query: dict[str, str], body: Json) -> Json:
    def show(own: Json) -> Json:
        is_ready = time.time() > own["at"] + TAG_DELAY
        return {"id": own["id"], "name": own["name"], "status": "new" if not is_ready else "off" if own["off"] else "active",
                "networks": {"v4": [{"ip_address": own["address"], "type": "public"}] if is_ready else []},
                "size": next(size for size in SIZES if size["slug"] == own["kind"]), "region": {"slug": "fra1"},
                "image": {"slug": "debian-13-x64"}, "tags": own.get("tags", []) if is_ready else []}

    def firewall(own: Json, status: str = "succeeded") -> Json:
        return own | {"id": str(own["id"]), "status": status}

    def check(tags: list[str]) -> None:
        if not all(re.fullmatch(r"[\w:-]{1,255}", tag) for tag in tags):
            raise Refusal(422, "unprocessable_entity", "invalid tag")

    match method, path:
        case "GET", ["sizes"]:
            return page("sizes", SIZES, query)
        case "GET", ["account", "keys"]:
            return page("ssh_keys", STATE["keys"], query)
        case "POST", ["account", "keys"]:
            if any(own["public_key"] == body["public_key"] for own in STATE["keys"]):
                raise Refusal(422, "unprocessable_entity", "SSH Key is already in use on your account")
            return {"ssh_key": add("keys", body)}
        case "POST", ["tags"]:
            check([body["name"]])
            STATE["tags"] = sorted({*STATE["tags"], body["name"]})
            return {"tag": body}
        case _, ["tags", tag, *_] if tag not in STATE["tags"]:
            raise Refusal(404, "not_found", "tag not found")
        case "GET", ["tags", tag]:
            return {"tag": {"name": tag}}
        case "POST", ["tags", tag, "resources"]:
            server = find("servers", body["resources"][0]["resource_id"])
            server["tags"] = sorted({*server["tags"], tag})
            return {}
        case "DELETE", ["tags", tag]:
            STATE["tags"].remove(tag)
            for server in STATE["servers"]:
                server["tags"] = [own for own in server.get("tags", []) if own != tag]
            return {}
        case "GET", ["firewalls"]:
            return page("firewalls", [firewall(own) for own in STATE["firewalls"]], query)
        case "POST", ["firewalls"]:
            return {"firewall": firewall(add("firewalls", body), "waiting")}
        case "GET" | "PUT", ["firewalls", wanted]:
            find("firewalls", wanted).update(body)
            return {"firewall": firewall(find("firewalls", wanted))}
        case "DELETE", ["firewalls", wanted]:
            STATE["firewalls"].remove(find("firewalls", wanted))
            return {}
        case "GET", ["droplets"]:
            return page("droplets", [show(own) for own in STATE["servers"] if time.time() > own["at"] + LIST_DELAY], query)
        case "POST", ["droplets"]:
            tags = body.get("tags", [])
            check(tags)
            server, action = create(body, body["size"], sum(own["tags"][0] in tags for own in STATE["firewalls"]) == 2)
            STATE["tags"] = sorted({*STATE["tags"], *tags})
            return {"droplet": show(server), "links": {"actions": [{"id": action["id"], "rel": "create"}]}}
        case "GET", ["droplets", wanted]:
            return {"droplet": show(find("servers", wanted))}
        case "POST", ["droplets", wanted, "actions"]:
            return {"action": power_off(find("servers", wanted))}
        case "DELETE", ["droplets", wanted]:
            delete(find("servers", wanted))
            return {}
        case "GET", ["actions", wanted]:
            return {"action": {"status": "errored" if find("actions", wanted)["fails"] else "completed"}}
    raise Refusal(400, "bad_request", f"unknown request {method} {path}")


def external(operation: str, body: Json) -> Json:
    assert body.pop("version") == 1
    match operation:
        case "list":
            return {"servers": [
                {"id": str(own["id"]), "name": own["name"], "status": "off" if own["off"] else "running", "addresses": [own["address"]],
                 "type": own["kind"], "price": "1 coin", "labels": own["labels"]} for own in STATE["servers"]]}
        case "quote":
            return {"type": "only", "location": "here", "image": "debian", "description": "1 CPU", "price": "1 coin"}
        case "create" if not any(own["name"] == body["name"] for own in STATE["servers"]):
            create(body | {"ssh_keys": [body["login_key"]]}, body["type"], bool(STATE["firewalls"]))
        case "admit" | "forget":
            STATE["firewalls"] = [body] if operation == "admit" else []
        case "label":
            find("servers", body["id"])["labels"] = body["labels"]
        case "power-off" | "delete":
            (delete if operation == "delete" else power_off)(find("servers", body["id"]))
    return {}


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, body: Json) -> Json:
        url = urllib.parse.urlsplit(self.path)
        (dialect, *path), query = urllib.parse.unquote(url.path).split("/")[1:], dict(urllib.parse.parse_qsl(url.query))
        if dialect == "external":
            return external(path[0], body)
        if self.headers["Authorization"] != "Bearer " + "t" * 64:
            raise Refusal(401, "unauthorized", "unable to authenticate")
        if faults().get("rough") and STATE["requests"] % 7 == 0:
            raise Refusal(429, "rate_limit_exceeded", "too many requests")
        if dialect == "v1":
            return hetzner(self.command, path, query, body, self.headers["User-Agent"])
        return digitalocean(self.command, path, query, body)

    def do_GET(self) -> None:
        STATE["requests"] += 1
        try:
            result = self.answer(json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}"))
            status = 200 if self.command == "GET" else 202 if result else 204
            status = 200 if self.path.startswith("/external") else status
        except Refusal as refusal:
            status, code, message = refusal.args
            result = {"error": {"code": code, "message": message}} if self.path.startswith("/v1") else {"id": code, "message": message}
        pathlib.Path("state.new").write_text(json.dumps(STATE))
        os.rename("state.new", "state.json")

        kind = (self.command, re.sub(r"\d+|:[^/]*", "", self.path))
        if STATE["requests"] == faults().get("kill_at"):
            os.kill(int(pathlib.Path("pid").read_text()), signal.SIGKILL)
        elif faults().get("rough") and self.command != "GET" and status < 300 and kind not in LOST:
            LOST.add(kind)
        else:
            text = b"" if status == 204 else json.dumps(result).encode()
            head = f"HTTP/1.0 {status} -\r\nContent-Type: application/json\r\nContent-Length: {len(text)}\r\n\r\n"
            self.wfile.write(head.encode() + text)

    do_POST = do_PUT = do_DELETE = do_GET


class Server(http.server.HTTPServer):
    def handle_error(self, request: Any, client_address: Any) -> None:
        # A killed client leaves its other requests unfinished.
        if not isinstance(sys.exc_info()[1], (ConnectionError, json.JSONDecodeError)):
            super().handle_error(request, client_address)


listener = Server(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{listener.server_port}", flush=True)
listener.serve_forever()
