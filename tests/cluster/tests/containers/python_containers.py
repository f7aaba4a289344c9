"""Docker's Python SDK runs containers on the daemon whose socket is in DOCKER_HOST; argv: an archive with busybox:sdk."""

import io
import sys
import tarfile
import threading
import time

import docker
from docker.errors import APIError, ContainerError, NotFound
from docker.types import LogConfig, Mount, Ulimit

client = docker.from_env()
with open(sys.argv[1], "rb") as archive:
    client.images.load(archive.read())
IMAGE = "busybox:sdk"


def refused(status, text, call, *args, **options):
    try:
        call(*args, **options)
    except APIError as error:
        assert error.status_code == status and text in error.explanation, error
    else:
        raise AssertionError(f"not refused: {text}")


def wait(what, is_done):
    deadline = time.monotonic() + 40
    while not is_done():
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.05)


def sh(script, **options):
    return client.containers.run(IMAGE, ["sh", "-c", script], remove=True, **options).decode()


# Output and exit codes.
assert sh("echo out; echo err >&2") == "out\n"
assert sh("echo out; echo err >&2", stderr=True, stdout=False) == "err\n"
try:
    sh("echo why >&2; exit 3")
    raise AssertionError("a failed program is an error")
except ContainerError as error:
    assert error.exit_status == 3 and b"why" in error.stderr, error
refused(404, "No such image", client.api.create_container, "nobody/has-this")
refused(400, "Invalid container name", client.containers.create, IMAGE, name="a b")

# Container options.
assert sh("echo $A-$B", environment={"A": "1", "B": "x y"}) == "1-x y\n"
assert sh("id -u; id -g; pwd", user="7:8", working_dir="/tmp") == "7\n8\n/tmp\n"
assert sh("hostname", hostname="here") == "here\n"
assert sh("ulimit -n", ulimits=[Ulimit(name="nofile", soft=100, hard=200)]) == "100\n"
assert sh("cat /proc/sys/net/ipv4/ip_default_ttl", sysctls={"net.ipv4.ip_default_ttl": "7"}) == "7\n"
assert "Read-only" in sh("touch /x 2>&1 || true", read_only=True)
assert sh("touch /t/x; ls /t", read_only=True, tmpfs={"/t": "size=1m"}) == "x\n"
assert "9.8.7.6\tnine" in sh("cat /etc/hosts", extra_hosts={"nine": "9.8.7.6"})
assert sh("df -k /dev/shm | tail -1 | awk '{print $2}'", shm_size="2m") == "2048\n"
assert sh("cat /proc/1/comm", init=True) != "sh\n"
capabilities = "grep CapEff /proc/self/status"
assert sh(capabilities, cap_drop=["ALL"]).split()[1].strip("0") == ""
assert int(sh(capabilities, privileged=True).split()[1], 16) > int(sh(capabilities).split()[1], 16)
assert int(sh("ls /proc | grep -c '^[0-9]'", pid_mode="host")) > 3
assert sh("ls /sys/class/net", network_mode="none") == "lo\n"
assert "/dev/zap" in sh("ls /dev/zap", devices=["/dev/null:/dev/zap:rwm"])

# The container lifecycle.
events = client.events(filters={"label": "by=sdk"}, decode=True)
one = client.containers.create(
    IMAGE,
    ["sh", "-c", "trap 'exit 4' TERM; echo up; while :; do sleep 0.05; done"],
    name="one",
    labels={"by": "sdk"},
    mem_limit="64m",
    restart_policy={"Name": "on-failure", "MaximumRetryCount": 2},
    ports={"80/tcp": None, "81/udp": ("127.0.0.1", 8181)},
    log_config=LogConfig(type="json-file", config={"max-size": "1m"}),
)
assert one.status == "created"
refused(409, "is already in use", client.containers.create, IMAGE, name="one")
refused(409, "is not running", one.exec_run, "true")
one.start()
one.reload()
assert one.status == "running" and one.attrs["State"]["Pid"] > 0
assert one.attrs["HostConfig"]["Memory"] == 64 << 20
assert one.attrs["HostConfig"]["RestartPolicy"] == {"Name": "on-failure", "MaximumRetryCount": 2}
assert int(one.ports["80/tcp"][0]["HostPort"]) > 0, one.ports
assert one.ports["81/udp"] == [{"HostIp": "127.0.0.1", "HostPort": "8181"}], one.ports
assert client.containers.get(one.id[:12]).name == "one"
assert [found.id for found in client.containers.list(filters={"label": "by=sdk"})] == [one.id]
one.pause()
one.reload()
assert one.status == "paused"
one.unpause()
one.rename("uno")
one.update(mem_limit="96m", memswap_limit="96m")
one.reload()
assert one.name == "uno" and one.attrs["HostConfig"]["Memory"] == 96 << 20
assert any("sh" in row[-1] for row in one.top()["Processes"])
stats = one.stats(stream=False)
assert stats["memory_stats"]["limit"] == 96 << 20 and stats["pids_stats"]["current"] > 0, stats
wait("the output", lambda: one.logs() == b"up\n")
assert one.logs(timestamps=True, tail=1).endswith(b"up\n")

# Exec.
assert one.exec_run("echo hi") == (0, b"hi\n")
assert one.exec_run(["sh", "-c", "echo $X; pwd; id -u; exit 5"], environment={"X": "y"}, workdir="/tmp", user="9") == (
    5,
    b"y\n/tmp\n9\n",
)
assert one.exec_run("sh -c 'echo a; echo b >&2'", demux=True) == (0, (b"a\n", b"b\n"))
assert one.exec_run("nothing-like-it").exit_code == 127
assert one.exec_run("tty", tty=True) == (0, b"/dev/pts/0\r\n")

# Archives.
packed = io.BytesIO()
with tarfile.open(fileobj=packed, mode="w") as archive:
    entry = tarfile.TarInfo("dir/file")
    entry.size, entry.mode, entry.uid = 5, 0o640, 12
    archive.addfile(entry, io.BytesIO(b"hello"))
assert one.put_archive("/tmp", packed.getvalue())
assert one.exec_run("stat -c %a-%u /tmp/dir/file").output == b"640-12\n"
pieces, stat = one.get_archive("/tmp/dir")
assert stat["name"] == "dir", stat
with tarfile.open(fileobj=io.BytesIO(b"".join(pieces))) as archive:
    assert archive.extractfile("dir/file").read() == b"hello"
try:
    one.get_archive("/nothing")
    raise AssertionError("there is nothing")
except NotFound:
    pass
assert {"Path": "/tmp/dir/file", "Kind": 1} in one.diff()
image = one.commit("kept", tag="v1", changes=["CMD cat /tmp/dir/file"])
assert client.containers.run("kept:v1", remove=True) == b"hello"
assert len(b"".join(one.export())) > 10_000

# Stop, restart and kill.
one.stop(timeout=40)
assert one.wait()["StatusCode"] == 4
one.restart(timeout=1)
one.kill("SIGKILL")
assert one.wait()["StatusCode"] == 137
refused(409, "is not running", one.kill)
one.remove()
try:
    one.reload()
    raise AssertionError("it is gone")
except NotFound:
    pass
seen = []
for event in events:
    if event["Actor"]["ID"] == one.id:
        seen.append(event["Action"])
        if event["Action"] == "destroy":
            break
events.close()
expected = ["create", "start", "pause", "unpause", "rename", "update", "commit", "kill", "die", "stop", "restart", "destroy"]
order = iter(seen)
assert all(action in order for action in expected), seen

# Streams.
cat = client.containers.create(IMAGE, "cat", stdin_open=True)
socket = cat.attach_socket(params={"stdin": 1, "stdout": 1, "stream": 1})
cat.start()
socket._sock.sendall(b"typed\n")
header = socket.read(8)
assert header[0] == 1 and socket.read(6) == b"typed\n", header
socket.close()
cat.remove(force=True)
counting = client.containers.run(IMAGE, ["sh", "-c", "for n in 1 2 3; do echo $n; sleep 0.1; done"], detach=True)
assert b"".join(counting.logs(stream=True, follow=True)) == b"1\n2\n3\n"
assert counting.attach(logs=True) == b"1\n2\n3\n"
counting.remove()

# Networks and volumes.
network = client.networks.create("app", labels={"by": "sdk"}, internal=True)
refused(409, "already exists", client.networks.create, "app")
server = client.containers.run(
    IMAGE, ["sh", "-c", "mkdir /w; echo page >/w/index.html; exec httpd -f -h /w"], detach=True, name="server", network="app"
)
assert "server" in sh("nslookup server 2>&1", network="app")
other = client.networks.create("other")
other.connect(server, aliases=["alias"])
server.reload()
assert set(server.attrs["NetworkSettings"]["Networks"]) == {"app", "other"}
other.reload()
assert [found.name for found in other.containers] == ["server"]
refused(403, "has active endpoints", other.remove)
other.disconnect(server)
other.remove()
address = server.attrs["NetworkSettings"]["Networks"]["app"]["IPAddress"]
wait("the server", lambda: server.exec_run("wget -qO- http://127.0.0.1/").exit_code == 0)
assert sh(f"wget -qO- http://{address}/", network="app") == "page\n"
assert sh("wget -qO- http://127.0.0.1/", network_mode="container:server") == "page\n"
server.remove(force=True)
network.remove()
volume = client.volumes.create("kept", labels={"by": "sdk"})
sh("echo 1 >/v/x", volumes={"kept": {"bind": "/v", "mode": "rw"}})
assert sh("cat /v/x; touch /v/y 2>&1 || true", mounts=[Mount("/v", "kept", read_only=True)]).startswith("1\n")
volume.remove()

# Restart policies and cleanup.
failing = client.containers.run(
    IMAGE, "false", detach=True, restart_policy={"Name": "on-failure", "MaximumRetryCount": 2}
)
deadline = time.monotonic() + 20
while failing.status != "exited" or failing.attrs["RestartCount"] < 2:
    assert time.monotonic() < deadline, failing.attrs
    time.sleep(0.05)
    failing.reload()
gone = threading.Thread(target=lambda: failing.wait(condition="removed"))
gone.start()
assert client.containers.prune()["ContainersDeleted"] == [failing.id]
gone.join(40)
assert not gone.is_alive()
assert client.containers.list(all=True) == []
client.images.remove("kept:v1")
print("done")
