#!/usr/bin/env python3
"""Makes a fixture with the program of a release. Run it as root:

    make.py PROGRAM VERSION FIXTURE

Each fixture is what `kill -9` leaves of a cluster of one node.

    data      continues the previous release's data root. Extend `data` with what the release stores
    backups   a data root, and its backup repository and recovery file in /srv
    projects  a data root, and the projects' files in /srv; only for releases 0.3.0, 0.5.0 and 0.6.0
"""

import base64
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

# The script replaces /srv and the host name, so it needs its own namespaces.
if "MAKE_IS_UNSHARED" not in os.environ:
    os.environ["MAKE_IS_UNSHARED"] = "1"
    os.execvp("unshare", ["unshare", "--mount", "--net", "--uts", sys.executable, *sys.argv])

PROGRAM, VERSION, FIXTURE = pathlib.Path(sys.argv[1]).resolve(), sys.argv[2], sys.argv[3]
HERE = pathlib.Path(__file__).resolve().parent
WORK = pathlib.Path(tempfile.mkdtemp(dir="/tmp"))
SRV = pathlib.Path("/srv")
ROOTS = ["--data-root", WORK / "data", "--exec-root", WORK / "run"]
CLIENT = [PROGRAM, "--host", f"unix://{WORK}/shoal.sock"]
TAR = ["tar", "--one-file-system", "--xattrs", "--numeric-owner", "--sparse", "-I", "zstd -19"]
QUICK = "restart: always, stop_signal: SIGKILL, deploy: {update_config: {monitor: 200ms}}"
API_ADDRESS = "127.0.0.1:2376"
children = []


def run(*words, **options) -> str:
    return subprocess.run(words, **{"check": True, **options}, stdout=subprocess.PIPE, text=True).stdout


def shoal(line: str, *more: str, check: bool = True) -> str:
    return run(*CLIENT, *line.split(), *more, check=check, cwd=SRV)


def write(path: str, text: str) -> None:
    (SRV / path).parent.mkdir(parents=True, exist_ok=True)
    (SRV / path).write_text(text)


def wait_for(line: str, text: str) -> None:
    for _ in range(600):
        if text in shoal(line, check=False):
            return
        time.sleep(0.2)
    sys.exit(f"shoal {line} does not print {text}")


def import_busybox() -> None:
    bin = WORK / "busybox/bin"
    bin.mkdir(parents=True)
    shutil.copy(shutil.which("busybox"), bin)
    for name in set(run(bin / "busybox", "--list").split()) - {"busybox"}:
        (bin / name).symlink_to("busybox")
    run("tar", "-C", bin.parent, "-cf", WORK / "busybox.tar", ".")
    shoal(f"import {WORK}/busybox.tar busybox:1")


def previous() -> pathlib.Path:
    return max(path for path in HERE.iterdir() if path.is_dir() and path.name < VERSION)


def data() -> None:
    for name in ("web", "app_db", "notes_db", "vault_db"):
        wait_for(f"ps --filter name={name}", name)

    # Release 0.7.0 stores the hold in a project, instead of the services' labels.
    service = f"{{image: shoal/hello, volumes: ['rows:/rows'], {QUICK}}}"
    write("compose.yaml", f"services: {{db: {service}}}\nvolumes: {{rows: }}")
    shoal("deploy --yes --no-check -p held")
    (WORK / "data/volumes/held_rows/_data/f").write_text("row\n")
    shoal("project -p held stop")

    objects = json.loads((previous() / "objects.json").read_text())
    for kind, old in objects.items():
        names = [own.get("Name") or own["Spec"]["Name"] for own in old]
        objects[kind] = json.loads(shoal(f"{kind} inspect", *names))
    (HERE / VERSION / "objects.json").write_text(json.dumps(objects, indent=1) + "\n")


def import_idle_image() -> None:
    """Imports a program that only calls pause(2), because the backup contains its layer."""
    source = 'void _start(void) { for (;;) __asm__ volatile("syscall" : : "a"(34)); }'
    run("cc", "-static", "-nostdlib", "-s", "-xc", "-", "-o", WORK / "idle", input=source)
    run("tar", "-C", WORK, "-cf", WORK / "idle.tar", "idle")
    shoal(f"import {WORK}/idle.tar local/idle:1")


def backups() -> None:
    import_idle_image()
    write("key", "top secret")
    shoal("secret create key key")
    (SRV / "key").unlink()
    flags = "--secret key --mount source=data,target=/data --stop-signal KILL --update-monitor 200ms"
    shoal(f"service create --name db {flags} local/idle:1 /idle")
    rows = WORK / "data/volumes/data/_data/rows"
    rows.write_text("saved\n")

    (SRV / "backups").mkdir()
    shoal("backup init /srv/backups --recovery-file /srv/recovery")
    shoal("backup run")
    rows.write_text("live\n")


def projects_of_0_3_0() -> None:
    import_busybox()
    command = "sh -c 'printf $$V | tee -a /data/log /own/log; exec sleep 1000'"
    write("app/compose.yaml", f"""services:
  db: {{image: 'busybox:1', command: "{command}", environment: [V=a], volumes: ['./data:/data', /own], {QUICK}}}
""")
    shoal("deploy --yes -p app -f app/compose.yaml")

    # Later releases read the project's name and the shell operator differently.
    write("shop/.env", "COMPOSE_PROJECT_NAME=other\n")
    write("shop/compose.yaml", """x-idle: &idle {image: 'busybox:1', command: sleep 1000, stop_grace_period: 0s}
services:
  shell: {<<: *idle, entrypoint: [sh, -c, 'eval $$*', sh], command: true && sleep 1000}
  writer: {<<: *idle, volumes: ['data:/d']}
volumes: {data: {name: '${COMPOSE_PROJECT_NAME}_data'}}
""")
    shoal("deploy --yes -p shop -f shop/compose.yaml")

    # This label meant nothing yet, so a deploy token could set it, also in a forged deployment.
    stack = {"com.docker.stack.namespace": "ci"}
    spec = {
        "Name": "ci_web",
        "Labels": {**stack, "shoal.container.privileged": "true"},
        "TaskTemplate": {"ContainerSpec": {"Image": "shoal/hello"}},
    }
    record = {
        "Name": "ci_deployment-1",
        "Labels": {**stack, "shoal-stack.deployment": "1"},
        "Data": base64.b64encode(json.dumps([spec]).encode()).decode(),
    }
    holder = json.dumps({"Name": "ci", "Role": "deploy", "Stack": "ci"})
    local = ["--unix-socket", WORK / "shoal.sock", "http://shoal/swarm/tokens/create"]
    token = json.loads(run("curl", "-fsS", "--json", holder, *local))["Token"]
    curl = ["curl", "-fsSk", "-H", f"Authorization: Bearer {token}", "--json"]
    for kind, body in (("services", spec), ("configs", record)):
        run(*curl, json.dumps(body), f"https://{API_ADDRESS}/{kind}/create")


def deploy_site(name: str) -> None:
    write(f"{name}/key", "key\n")
    write(f"{name}/Dockerfile", "FROM busybox:1\nENV RELEASE=1\n")
    write(f"{name}/compose.yaml", f"""name: {name}
x-restore-points: all
x-quick: &quick {{{QUICK}}}
volumes: {{rows: , uploads: }}
secrets: {{key: {{file: key}}}}
services:
  db:
    <<: *quick
    image: busybox:1
    command: sleep 9999
    environment: [PASSWORD]
    secrets: [key]
    volumes: ['rows:/data']
  web:
    <<: *quick
    build: .
    command: httpd -fh /data
    depends_on: [db]
    volumes: ['uploads:/data', './key:/shipped:ro']
    x-routes: ['http://{name}.test:80']
""")
    shoal(f"project -f {name}/compose.yaml env set PASSWORD=stored")
    shoal(f"deploy --safe --no-check -f {name}/compose.yaml")
    shoal(f"exec {name}_db sh -c", "echo row >/data/rows")
    shoal(f"exec {name}_web sh -c", "echo page >/data/index.html")


def follow_repository() -> None:
    mounts = "['./uploads:/uploads', './crontab:/crontab:ro']"
    write("blog/uploads/.gitkeep", "")
    write("blog/crontab", "# No jobs\n")
    write("blog/live.yaml", f"""services:
  web: {{image: 'busybox:1', command: sleep 1000, user: '1000', profiles: [on], environment: [V=1], volumes: {mounts}, {QUICK}}}
""")
    git = ["git", "-C", SRV / "blog", "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    for line in ("init --template= -b main", "add --all", "commit -m Release"):
        run(*git, *line.split())

    server = "git daemon --export-all --listen=127.0.0.1 --base-path=/srv"
    children.append(subprocess.Popen(server.split()))
    while not run("git", "ls-remote", "git://127.0.0.1/blog", check=False):
        time.sleep(0.1)
    flags = "-y --allow=image=busybox --profile=on -f live.yaml"
    shoal(f"project -p blog follow git://127.0.0.1/blog {flags}")
    wait_for("exec blog_web stat -c %u:%g /crontab", "65534:65528")


def projects_of_0_5_0() -> None:
    import_busybox()
    follow_repository()
    deploy_site("shop")
    shoal("project -f shop/compose.yaml restart web")

    # The large file makes the second volume's copy last much longer than the kill takes.
    deploy_site("before")
    shoal("exec before_web sh -c", "yes | head -c 32000000 >/data/large")
    line = "project -f before/compose.yaml rename --yes after"
    rename = subprocess.Popen([*CLIENT, *line.split()], cwd=SRV, stdout=subprocess.PIPE, text=True)
    is_copying = "Copying volume before_uploads\n" in rename.stdout
    rename.kill()
    assert is_copying and not rename.stdout.read(), "the kill missed the copy"


def projects_of_0_6_0() -> None:
    # Later releases refuse to detach data, and bind a port only to the address that the file names.
    for volume in ("data", "rows"):
        service = f"{{image: shoal/hello, volumes: ['{volume}:/data'], {QUICK}}}"
        write("shop.yaml", f"services: {{db: {service}}}\nvolumes: {{{volume}: }}")
        shoal("deploy --yes -p shop -f shop.yaml")
        (WORK / f"data/volumes/shop_{volume}/_data/f").write_text("row\n")
    write("old.yaml", "services: {web: {image: shoal/hello, ports: ['127.0.0.1:8080:80']}}")
    shoal("stack deploy --detach=false -c old.yaml old")


def projects() -> None:
    {"0.3.0": projects_of_0_3_0, "0.5.0": projects_of_0_5_0, "0.6.0": projects_of_0_6_0}[VERSION]()


for directory in (WORK / "srv", WORK / "data", HERE / VERSION):
    directory.mkdir(exist_ok=True)
run("mount", "--bind", WORK / "srv", SRV)
run("mount", "--make-rshared", "/")
run("hostname", "node1")
run("ip", "link", "set", "lo", "up")
if FIXTURE == "data":
    run(*TAR, "-C", WORK / "data", "-xf", previous() / "data.tar.zst")
    (WORK / "data/instance").unlink()

start = [PROGRAM, "daemon", "--local", *ROOTS, "-H", CLIENT[2], "--pidfile", WORK / "pid"]
if (VERSION, FIXTURE) == ("0.3.0", "projects"):
    start += ["--api-addr", API_ADDRESS]
children.append(subprocess.Popen(start, stderr=open(WORK / "log", "w")))
try:
    wait_for("node ls", "Ready")
    {"data": data, "backups": backups, "projects": projects}[FIXTURE]()
    children[0].kill()
    children[0].wait()
    members = ["-C", WORK / "data", "."] if FIXTURE == "data" else ["-C", WORK, "data", "srv"]
    # The built-in image would be nearly all of this fixture, and its test needs no task.
    omitted = ["--exclude=data/image", "--exclude=data/containers"] if FIXTURE == "backups" else []
    run(*TAR, *omitted, "-cf", HERE / VERSION / f"{FIXTURE}.tar.zst", *members)
finally:
    for child in children:
        child.terminate()
        child.wait()
    run(PROGRAM, "purge", *ROOTS, check=False)
shutil.rmtree(WORK)
