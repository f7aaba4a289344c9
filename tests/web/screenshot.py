#!/usr/bin/env python3
"""Takes the README's screenshot from a real cluster of three nodes. Needs root, restic, chromium and busybox-static.

    tests/web/screenshot.py target/release/shoal docs/images/overview.png

The nodes run in network namespaces that are not connected to this machine's network. Install fonts-inter and fonts-jetbrains-mono
for the fonts in the README.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
from browser import Browser, wait_for

SHOAL, OUTPUT = map(os.path.abspath, sys.argv[1:])
NODES = ["node1", "node2", "node3"]
PROJECT = """
services:
  web:
    image: shop/web:2.14
    deploy: {replicas: 3}
    x-routes: ["${COMPOSE_PROJECT_NAME}.localhost:80"]
  worker:
    image: shop/worker:2.14
    command: [/busybox, sleep, 1d]
    restart: always
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    deploy: {resources: {limits: {memory: 16M}}}
volumes: {data: }
"""


def run(line, **options):
    return subprocess.run(line, shell=True, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def start_node(cleanup, directory, name, address):
    run(f"ip netns add {name} && ip link add {name} master switch up type veth peer name eth0 netns {name}")
    run(f"ip -n {name} -batch -", input=f"address add {address}/24 dev eth0\nlink set lo up\nlink set eth0 up\n")
    inside = f"nsenter --net=/run/netns/{name}"
    roots = f"--data-root {directory}/{name} --exec-root {directory}/{name}.run"
    host = f"--host unix://{directory}/{name}.sock"
    line = f"hostname {name}; exec {SHOAL} daemon {roots} {host} --pidfile {directory}/{name}.pid"
    daemon = subprocess.Popen([*inside.split(), "unshare", "--uts", "sh", "-c", line], stderr=subprocess.DEVNULL)
    cleanup.callback(run, f"{inside} {SHOAL} purge {roots}")
    cleanup.callback(daemon.wait)
    cleanup.callback(daemon.kill)
    wait_for(name, lambda: run(f"{SHOAL} {host} version 2>/dev/null | grep Server || true"))
    return f"{SHOAL} {host}"


def main(cleanup):
    directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="shoal-"))
    run("mount -t tmpfs tmpfs /run && mount --make-rshared / && ip link set lo up && ip link add switch up type bridge")
    nodes = [start_node(cleanup, directory, name, f"10.0.9.{index + 11}") for index, name in enumerate(NODES)]
    shoal = nodes[0]
    run(f"{shoal} swarm init --advertise-addr 10.0.9.11")
    token = run(f"{shoal} swarm join-token --quiet manager")
    busybox = os.path.dirname(shutil.which("busybox"))
    for node in nodes:
        if node != shoal:
            run(f"{node} swarm join --token {token} 10.0.9.11:2377")
        run(f"{node} pull shoal/hello && {node} tag shoal/hello shop/web:2.14 && {node} tag shoal/hello shop/api:2.14")
        run(f"tar -C {busybox} -c busybox | {node} import - shop/worker:2.14")

    for name in ["wiki", "blog", "shop"]:
        run(f"{shoal} deploy --yes --no-check -f - -p {name}", input=PROJECT, cwd=directory)
    run(f"mkdir {directory}/backups && {shoal} backup init {directory}/backups --recovery-file {directory}/key && {shoal} backup run")
    greedy = "/busybox dd if=/dev/zero of=/dev/null bs=64M count=1"
    run(f"{shoal} service update --detach --update-failure-action continue --args '{greedy}' shop_worker")

    server = cleanup.enter_context(subprocess.Popen([*shoal.split(), "web"], stdout=subprocess.PIPE, text=True))
    cleanup.callback(server.kill)
    browser = cleanup.enter_context(Browser())
    browser.emulate(1280, 800, "light", scale=1.5)
    browser.open(re.search(r"http://\S+", server.stdout.readline())[0])
    browser.wait_text(".problem", "out of memory")
    browser.screenshot(OUTPUT)


if os.environ.get("SHOAL_SCREENSHOT_ISOLATED"):
    with contextlib.ExitStack() as stack:
        main(stack)
else:
    os.environ["SHOAL_SCREENSHOT_ISOLATED"] = "1"
    os.execvp("unshare", ["unshare", "--net", "--mount", "--propagation", "private", sys.executable, *sys.argv])
