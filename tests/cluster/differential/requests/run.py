"""Sends the variations to two empty daemons, and prints one line for each: the case, a tab and the result.

Usage: run.py ROOTFS_TAR MANAGER_SOCKET MANAGER_ADDRESS WORKER_SOCKET
"""

import http.client
import json
import socket
import sys
import time
from urllib.parse import quote

import valid
from variations import bodies, compact, dotted, fields, filters

SUBNETS = iter(range(256))


class Daemon(http.client.HTTPConnection):
    def __init__(self, path):
        super().__init__("docker")
        self.path = path.removeprefix("unix://")

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(120)
        self.sock.connect(self.path)

    def call(self, method, path, body=None):
        """Returns the status and the JSON of the response. Like Docker's SDKs, it follows a redirect."""
        data = compact(body) if isinstance(body, dict) else body
        self.request(method, "/v1.45" + path, data, {"Content-Type": "application/json"})
        try:
            response = self.getresponse()
        except http.client.RemoteDisconnected:
            # dockerd's handlers panic on some nulls.
            return 500, None
        text = response.read()
        self.close()

        if response.status == 301:
            return self.call(method, response.headers["Location"].removeprefix("/v1.45"), body)
        try:
            return response.status, json.loads(text)
        except ValueError:
            return response.status, None

    def must(self, method, path, body=None):
        status, answer = self.call(method, path, body)
        assert status < 300, (method, path, answer)
        return answer

    def update(self, path, body):
        """Repeats an update if the daemon has changed the object meanwhile."""
        while True:
            version = self.must("GET", path)["Version"]
            status, answer = self.call("POST", f"{path}/update?version={version['Index']}", body)
            if status < 300 or self.must("GET", path)["Version"] == version:
                return status, answer


def report(case, result):
    print(f"{case}\t{result}".rstrip(), flush=True)


def wait(condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)


def read_back(sent, shown):
    """Lists the settings that `inspect` does not show as they were sent."""
    shown = dict(fields({**shown, **shown.get("Config", {}), **shown.get("Spec", {})}))
    settings = [(path, value) for path, value in fields(sent) if isinstance(value, (str, int, float))]
    return " ".join(["ok"] + [f"{dotted(path)}={compact(shown.get(path))}" for path, value in settings if shown.get(path) != value])


def create(daemon, kind, body, query=""):
    """Creates, inspects and removes an object."""
    if "IPAM" in body:
        # dockerd frees a subnet some time after the removal.
        body = json.loads(compact(body).replace("10.77.0.", f"10.77.{next(SUBNETS)}."))
    status, answer = daemon.call("POST", f"/{kind}/create{query}", body)
    if status >= 300:
        return "refused"

    path = f"/{kind}/" + quote(answer.get("Id") or answer.get("ID") or answer["Name"])
    if body.get("Scope") == "swarm" or body.get("Driver") == "overlay":
        # dockerd allocates a swarm's network after it has answered, or never.
        wait(lambda: daemon.must("GET", path)["Driver"], 3)
    shown = daemon.must("GET", path + ("/json" if kind == "containers" else ""))
    daemon.must("DELETE", path)
    return read_back(body, shown)


def vary_creation(daemon, title, kind, body):
    for case, varied in bodies(body):
        report(f"create {title} {case}", create(daemon, kind, varied))
    for name in valid.NAMES:
        named = (body, f"?name={quote(name)}") if kind == "containers" else ({**body, "Name": name},)
        report(f"create {title} named {name}", create(daemon, kind, *named))


def vary_update(daemon, title, path, body):
    for case, varied in bodies(body):
        status, _ = daemon.update(path, varied)
        report(f"update {title} {case}", read_back(varied, daemon.must("GET", path)) if status < 300 else "refused")
    daemon.update(path, body)


def names(answer):
    """Returns those of the test's objects that a list has."""
    keys = {"Name", "Names", "RepoTags", "Hostname"}
    found = {value.strip("/") for path, value in fields(answer) if isinstance(value, str) and keys & set(path) and "Mounts" not in path}
    return " ".join(sorted(found & {"web", "db", "box:latest"}))


def vary_lists(daemon, lists):
    for path, pairs in lists.items():
        for text in filters(pairs):
            status, answer = daemon.call("GET", f"{path}&filters={quote(text)}")
            report(f"list {path.split('?')[0]} {text}", f"ok {names(answer)}" if status < 300 else "refused")


def populate(daemon, kind, body=None):
    """Creates `web` and `db`, unless they exist."""
    for name, labels in [("web", valid.LABELS), ("db", {})]:
        daemon.call("POST", f"/{kind}/create?name={name}", {**(body or valid.IDLE), "Name": name, "Labels": labels})


def vary_prunes(daemon):
    for kind, pairs in valid.PRUNES.items():
        listing = {"containers": "/containers/json?all=1", "networks": "/networks", "volumes": "/volumes"}.get(kind)
        for text in filters(pairs):
            if kind == "volumes":
                text = compact({"all": ["true"], **json.loads(text)}) if text != "null" else text
            if listing:
                populate(daemon, kind)
            status, _ = daemon.call("POST", f"/{kind}/prune?filters={quote(text)}")
            kept = f", keeps {names(daemon.must('GET', listing)) or 'nothing'}" if listing else ""
            report(f"prune {kind} {text}", ("ok" if status < 300 else "refused") + kept)
        if listing:
            daemon.call("DELETE", f"/{kind}/db")
            populate(daemon, kind)


def look_up(daemon, role, kinds, name):
    for kind in kinds:
        for request in valid.LOOKUPS[kind].split():
            method, suffix = request.split(":")
            path = f"/{kind}/{name}{suffix}"
            body = {"Container": "missing"} if suffix.endswith("connect") else None
            report(f"{role} {method} {path}", daemon.call(method, path, body)[0])


def look_up_missing(daemon, role):
    look_up(daemon, role, valid.LOOKUPS, "missing")
    for name in ["host", "none", "bridge"]:
        report(f"{role} DELETE /networks/{name}", daemon.call("DELETE", f"/networks/{name}")[0])


def fail_to_start(daemon):
    port = {"ExposedPorts": {"80/tcp": {}}, "HostConfig": {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}}}
    daemon.must("POST", "/containers/create?name=owner", {**valid.IDLE, **port})
    daemon.must("POST", "/containers/owner/start")

    for case, change in {"command": {"Cmd": ["missing"]}, "network": {"HostConfig": {"NetworkMode": "missing"}}, "port": port}.items():
        daemon.must("POST", "/containers/create?name=failing", {**valid.IDLE, **change})
        for attempt in [1, 2]:
            status, _ = daemon.call("POST", "/containers/failing/start")
            report(f"start {attempt} without its {case}", f"{status} {daemon.must('GET', '/containers/failing/json')['State']['Status']}")
        daemon.must("DELETE", "/containers/failing")
    daemon.must("DELETE", "/containers/owner?force=1")


def standalone(daemon):
    look_up_missing(daemon, "standalone")
    daemon.must("POST", "/networks/prune")
    events = f"/events?since=1&until={time.time():.6f}&filters=" + quote(compact({"event": ["prune"]}))
    report("event of an empty prune", (daemon.must("GET", events) or {}).get("Type"))
    for option, value in sorted(daemon.must("GET", "/networks/bridge")["Options"].items()):
        # The name depends on whether the machine has dockerd.
        if not option.endswith(".name"):
            report(f"bridge option {option}", value)

    daemon.must("POST", "/volumes/create", {"Name": "tmpfs", "DriverOpts": {"type": "tmpfs", "device": "tmpfs"}})
    vary_prunes(daemon)
    report("volume with options after the prunes", daemon.call("GET", "/volumes/tmpfs")[0])
    daemon.must("POST", "/containers/web/start")
    vary_lists(daemon, valid.LOCAL_LISTS)
    for name in ["web", "/web", "%2Fweb", "WEB"]:
        look_up(daemon, "standalone", ["containers"], name)
    daemon.must("DELETE", "/containers/web?force=1")

    fail_to_start(daemon)
    vary_creation(daemon, "container", "containers", valid.CONTAINER)
    vary_creation(daemon, "bridge", "networks", valid.BRIDGE)
    vary_creation(daemon, "volume", "volumes", valid.VOLUME)


def swarm(daemon, address, worker):
    init = {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": address, "Availability": "PAUSE"}
    node = "/nodes/" + daemon.must("POST", "/swarm/init", {**init, "Spec": valid.SWARM})
    report("init", read_back(valid.SWARM, daemon.must("GET", "/swarm")))
    look_up_missing(daemon, "manager")
    vary_update(daemon, "swarm", "/swarm", valid.SWARM)
    vary_update(daemon, "node", node, valid.NODE)

    for kind in ["secrets", "configs"]:
        populate(daemon, kind, valid.CONFIG)
    for name, labels in [("web", valid.LABELS), ("db", {})]:
        task = {"ContainerSpec": {"Image": "box", "Hostname": name}}
        daemon.must("POST", "/services/create", {"Name": name, "Labels": labels, "TaskTemplate": task})
    wait(lambda: len(daemon.must("GET", "/tasks")) == 2)
    vary_lists(daemon, valid.SWARM_LISTS)
    for kind in ["services", "secrets", "configs"]:
        report(f"manager GET /{kind}/WEB", daemon.call("GET", f"/{kind}/WEB")[0])

    vary_creation(daemon, "service", "services", valid.SERVICE)
    vary_creation(daemon, "overlay", "networks", valid.OVERLAY)
    vary_creation(daemon, "swarm bridge", "networks", valid.SWARM_BRIDGE)
    vary_creation(daemon, "config", "configs", valid.CONFIG)

    changed = {"Orchestration": {"TaskHistoryRetentionLimit": 3}, "EncryptionConfig": {"AutoLockManagers": True}}
    for case, spec in [("without settings", {}), ("with settings", changed)]:
        daemon.must("POST", "/swarm/init", {**init, "ForceNewCluster": True, "Spec": spec, "AutoLockManagers": bool(spec)})
        report(f"force a new cluster {case}", read_back({**valid.SWARM, **changed}, daemon.must("GET", "/swarm")))

    token = daemon.must("GET", "/swarm")["JoinTokens"]["Worker"]
    worker.must("POST", "/swarm/join", {**init, "AdvertiseAddr": "", "RemoteAddrs": [address], "JoinToken": token})
    look_up_missing(worker, "worker")


if __name__ == "__main__":
    rootfs, manager, address, worker = sys.argv[1:]
    with open(rootfs, "rb") as archive:
        Daemon(manager).must("POST", "/images/create?fromSrc=-&repo=box", archive.read())
    standalone(Daemon(manager))
    swarm(Daemon(manager), address, Daemon(worker))
