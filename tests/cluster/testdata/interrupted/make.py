#!/usr/bin/env python3
"""Makes data.tar.zst with the program of release 0.6.0. Run it as root in a network namespace:

    make.py PROGRAM

The data root has these projects. Each volume `rows` has a file `f` with the project's name.

    renameN   a rename to renameNnew, whose client was killed after N writes of services
    undoN     the same for the undo of a finished rename
    cancelN   the same for the undo of a rename that had not copied its data
    restored  partly restored; its restore point has the row "point"
    removed   being removed with its volumes
    stopped   stopped, with a global service and a scheduled job
    closed    in maintenance
    preview   expires
"""

import pathlib
import re
import select
import socket
import subprocess
import sys
import tempfile
import time

PROGRAM = pathlib.Path(sys.argv[1]).resolve()
HERE = pathlib.Path(__file__).resolve().parent
WORK = pathlib.Path(tempfile.mkdtemp())
ROOTS = ["--data-root", WORK / "data", "--exec-root", WORK / "run"]
COMPOSE = (HERE / "compose.yaml").read_text()
WRITE = re.compile(rb"POST \S*/services/(create|\w+/update)")


def command(line: str, sock: str = "shoal.sock") -> list:
    return [PROGRAM, "--host", f"unix://{WORK / sock}", *line.split()]


def shoal(line: str, check: bool = True) -> str:
    done = subprocess.run(command(line), cwd=WORK, check=check, stdout=subprocess.PIPE, text=True)
    return done.stdout


def set_row(name: str, row: str) -> None:
    (WORK / f"data/volumes/{name}_rows/_data/f").write_text(row)


def deploy(name: str, compose: str = COMPOSE, flags: str = "") -> None:
    (WORK / "compose.yaml").write_text(compose)
    shoal(f"deploy --yes --no-check -p {name} {flags}")
    set_row(name, name)


def kill_after(writes: int, line: str) -> None:
    """Runs a command through a relay, and kills it before the relay passes on a further write."""
    (WORK / "relay.sock").unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(WORK / "relay.sock"))
    listener.listen()
    client = subprocess.Popen(command(line, "relay.sock"), cwd=WORK, stdout=subprocess.DEVNULL)

    peers = {}
    while writes >= 0:
        assert client.poll() is None, f"{line} has ended"
        for ready in select.select([listener, *peers], [], [], 0.1)[0]:
            if ready is listener:
                inner, outer = socket.socket(socket.AF_UNIX), listener.accept()[0]
                inner.connect(str(WORK / "shoal.sock"))
                peers.update({inner: outer, outer: inner})
            elif ready in peers and writes >= 0:
                data = ready.recv(1 << 16)
                writes -= bool(WRITE.match(data))
                if not data:
                    peers.pop(peers.pop(ready)).close()
                elif writes >= 0:
                    peers[ready].sendall(data)
    client.kill()
    client.wait()
    for peer in [listener, *peers]:
        peer.close()


def renames() -> None:
    def rename(name: str, flag: str = "") -> str:
        return f"project -p {name} rename --yes {flag} {name}new"

    for cut in (1, 2, 3):
        deploy(f"cancel{cut}")
        kill_after(4, rename(f"cancel{cut}"))
    for cut in range(1, 8):
        deploy(f"rename{cut}")
        kill_after(cut, rename(f"rename{cut}"))
    for cut in (1, 2, 3):
        deploy(f"undo{cut}")
        shoal(rename(f"undo{cut}"))
        kill_after(cut, rename(f"undo{cut}", "--undo"))
    for cut in (1, 2, 3):
        kill_after(cut, rename(f"cancel{cut}", "--undo"))


def others() -> None:
    points = "x-restore-points: all\n" + COMPOSE
    deploy("restored", points)
    set_row("restored", "point")
    shoal("tag shoal/hello local/hello:2")
    deploy("restored", points.replace("ports:", "image: 'local/hello:2', ports:"))
    # The node refuses to replace a volume that a container uses.
    shoal("run -d --name user --network none -v restored_rows:/rows shoal/hello")
    shoal("deploy -p restored --rollback --with-data --yes", check=False)
    shoal("rm -f user")

    more = """  agent: {image: shoal/hello, volumes: ['rows:/rows:ro'], deploy: {mode: global}}
  job: {image: shoal/hello, volumes: ['rows:/rows:ro'], labels: {shoal.schedule: '0 0 1 1 *'}}
volumes:"""
    deploy("stopped", COMPOSE.replace("\nvolumes:", "\n" + more))
    shoal("project -p stopped stop")
    deploy("closed", COMPOSE.replace("ports: ['80']", "x-routes: ['http://closed.test:80']"))
    shoal("project -p closed maintenance on")
    deploy("preview", flags="--expires 300d")

    # The tasks ignore this signal, so the removal keeps waiting for them.
    slow = "restart: always\n  stop_signal: SIGWINCH\n  stop_grace_period: 10m"
    deploy("removed", COMPOSE.replace("restart: always", slow))
    removal = subprocess.Popen(command("stack rm --volumes --yes removed"), cwd=WORK)
    while "removed_" in shoal("service ls"):
        time.sleep(0.1)
    removal.kill()


start = [PROGRAM, "daemon", "--local", *ROOTS, "-H", f"unix://{WORK}/shoal.sock"]
daemon = subprocess.Popen([*start, "--pidfile", WORK / "pid"], stderr=open(WORK / "log", "w"))
try:
    while "NAME" not in shoal("service ls", check=False):
        time.sleep(0.1)
    renames()
    others()
    daemon.kill()
    daemon.wait()
    tar = ["tar", "--one-file-system", "--xattrs", "--numeric-owner", "--sparse", "-I", "zstd -19"]
    subprocess.run([*tar, "-C", WORK / "data", "-cf", HERE / "data.tar.zst", "."], check=True)
finally:
    daemon.kill()
    subprocess.run([PROGRAM, "purge", *ROOTS], stdout=subprocess.DEVNULL, check=False)
