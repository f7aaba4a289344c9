#!/usr/bin/env bash
# Runs a demo service with three replicas on this machine, using separate data directories.
#
#   deploy/quickstart.sh             builds Shoal, starts a single-node cluster and runs the demo
#   deploy/quickstart.sh --release   does the same with an optimised binary, which takes three times as long to build
#   deploy/quickstart.sh --clean     removes everything that the demo created
#
# Needs Linux and rustup. As root on Debian, it installs a C compiler and curl when they are missing.
# For any other user, it runs a rootless daemon, and names the packages to install.
# PORT=8080 chooses the published port. RELEASE=URL or RELEASE=DIRECTORY uses a release instead of building.
set -euo pipefail
[ ! -d "${RELEASE:-}" ] || RELEASE=$(realpath "$RELEASE")
cd "$(dirname "$0")/.."
. deploy/build.sh
. deploy/requirements.sh

if [ "$(id -u)" = 0 ]; then
    DATA=/var/lib/shoal-quickstart RUN=/run/shoal-quickstart
    mode=() programs=(curl)
else
    DATA=${XDG_DATA_HOME:-$HOME/.local/share}/shoal-quickstart RUN=/run/user/$UID/shoal-quickstart
    [ -w "/run/user/$UID" ] && [ ! -d "$DATA/run" ] || RUN=$DATA/run
    mode=(--rootless) programs=(curl newuidmap=uidmap pasta=passt)
fi
DOWNLOAD=$DATA-release
SOCKET=unix://$RUN/shoal.sock
# Reuse the port of an earlier run.
PORT=${PORT:-$(cat "$DATA/port" 2>/dev/null || echo 8080)}

bold() { printf '\n\033[1m%s\033[0m\n' "$*"; }
die() { echo "quickstart: $*" >&2; exit 1; }
# Shows a command, then runs it.
show() { printf '\033[2m$ %s\033[0m\n' "$*"; "$@"; }
shoal() { "$SHOAL" --host "$SOCKET" "$@"; }

profile=quick clean=no
case "${1:-}" in
"") ;;
--release) profile=release ;;
--clean) clean=yes ;;
-h | --help)
    sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0"
    exit 0
    ;;
*) die "unknown argument $1; use --release, --clean or --help" ;;
esac

missing_programs() {
    local packages
    if [ -z "${RELEASE:-}" ]; then
        find_cargo || echo "$NO_CARGO"
        programs+=("${COMPILER[@]}")
    fi
    packages=$(missing_packages "${programs[@]}")
    [ -z "$packages" ] || [ "$(id -u)" = 0 ] || echo "packages are missing: run \"sudo apt-get install $packages\""
}

daemon_pid() {
    local pid
    pid=$(cat "$RUN/shoal.pid" 2>/dev/null) || return 1
    # The PID may have been reused by another program.
    tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -q -- "--data-root $DATA" && echo "$pid"
}

stop_daemon() {
    local pid
    pid=$(daemon_pid) || return 0
    kill "$pid"
    for _ in $(seq 100); do
        [ -e "/proc/$pid" ] || return 0
        sleep 0.1
    done
    kill -9 "$pid" || true
}

clean() {
    stop_daemon
    if [ -d "$DATA" ] || [ -d "$RUN" ]; then
        # Any build can run the purge; prefer the one that the daemon used.
        for SHOAL in "$(cat "$DATA/program" 2>/dev/null)" "$(program_of quick)" "$(program_of release)"; do
            [ ! -x "$SHOAL" ] || break
        done
        [ -x "$SHOAL" ] || build quick
        # Remove this script's own files first, or purge would report them as unknown.
        rm -f "$DATA"/{daemon.log,port,program}
        [ ! -e "$DATA/instance" ] || "$SHOAL" purge "${mode[@]}" --data-root "$DATA" --exec-root "$RUN"
    fi
    rm -rf "$DATA" "$RUN" "$DOWNLOAD"
}

if [ "$clean" = yes ]; then
    clean
    echo "Removed the quickstart."
    [ ! -d "${CARGO_TARGET_DIR:-target}" ] || echo "The build remains in ${CARGO_TARGET_DIR:-$PWD/target}."
    exit 0
fi

require "$(missing_requirements; missing_programs)"

if [ -n "${RELEASE:-}" ]; then
    bold "1. Get the release"
    install_packages curl /etc/ssl/certs/ca-certificates.crt=ca-certificates
    PREFIX=$DOWNLOAD sh deploy/release/install.sh --client --release "$RELEASE" >/dev/null
    SHOAL=$DOWNLOAD/bin/shoal
    "$SHOAL" --version
else
    bold "1. Build"
    build "$profile" curl
fi

bold "2. Start a single-node cluster that listens only on $SOCKET"
if daemon_pid >/dev/null; then
    echo "The daemon is already running (PID $(daemon_pid))."
    started=$(daemon_pid)
else
    mkdir -p "$DATA" "$RUN"
    echo "$SHOAL" >"$DATA/program"
    setsid "$SHOAL" daemon --local "${mode[@]}" --data-root "$DATA" --exec-root "$RUN" --host "$SOCKET" \
        --pidfile "$RUN/shoal.pid" >>"$DATA/daemon.log" 2>&1 </dev/null &
    started=$!
fi
for _ in $(seq 600); do
    [ -e "/proc/$started" ] || die "the daemon failed to start. $DATA/daemon.log ends with:"$'\n'"$(tail -n 8 "$DATA/daemon.log")"
    [ "$(shoal node ls --format '{{.Status}}' 2>/dev/null || true)" != Ready ] || break
    sleep 0.1
done
show shoal node ls

bold "3. Run three replicas of shoal/hello behind one published port"
shoal service rm hello >/dev/null 2>&1 || true
for try in $(seq 100); do
    # If the port is still open after two seconds, another program is using it.
    (exec 3<>"/dev/tcp/127.0.0.1/$PORT") 2>/dev/null || break
    sleep 0.1
    [ $((try % 20)) != 0 ] || { PORT=$((PORT + 1)); echo "The port is in use; trying $PORT."; }
done
echo "$PORT" >"$DATA/port"
shoal network inspect hello >/dev/null 2>&1 || show shoal network create --driver overlay hello
show shoal service create --name hello --replicas 3 --network hello --publish "$PORT:80" shoal/hello
show shoal service ls

bold "4. Send thirty requests to one address; all three replicas respond"
echo "The service's virtual IPs, which containers reach by the name hello:"
show shoal service inspect hello --format '{{range .Endpoint.VirtualIPs}}{{println .Addr}}{{end}}'
for _ in $(seq 30); do
    curl -fsS --max-time 5 "http://127.0.0.1:$PORT/" | grep '^task:'
done | sort | uniq -c
show curl -fsS --max-time 5 "http://127.0.0.1:$PORT/some/path"

bold "5. Kill one replica; the others serve its requests until it is replaced"
victim=$(shoal service ps hello -q --no-trunc --filter desired-state=running | head -n 1)
pid=$(shoal inspect --type task "$victim" --format '{{.Status.ContainerStatus.PID}}')
show kill -9 "$pid"
answered=0
for _ in $(seq 50); do
    curl -fs --max-time 5 "http://127.0.0.1:$PORT/" >/dev/null && answered=$((answered + 1))
done
echo "$answered of 50 requests succeeded. A request fails only if it reaches the killed task before load balancing removes it."
for _ in $(seq 600); do
    # The count is still 3/3 until the manager has learned of the exit.
    [ "$(shoal inspect --type task "$victim" --format '{{.Status.State}}')" = running ] ||
        [ "$(shoal service ls --filter name=hello --format '{{.Replicas}}')" != 3/3 ] || break
    sleep 0.1
done
show shoal service ps hello

bold "Done. Things to try next:"
cat <<EOF
  alias shoal='$SHOAL --host $SOCKET'
  shoal service scale hello=5                # add replicas
  shoal service logs --follow hello          # follow the logs
  shoal service update --env-add A=b hello   # run a rolling update
  kill -9 $(daemon_pid || echo PID)                          # kill the daemon; the service keeps running
  docker --host $SOCKET service ls           # use the Docker CLI
  deploy/quickstart.sh --clean               # remove everything
EOF
