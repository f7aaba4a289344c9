# Checks that this machine can run containers, before Shoal is built. The quickstart and the tests
# source this file.
# shellcheck shell=bash

# Prints one line for each missing requirement, with its fix. It changes nothing.
missing_requirements() {
    if [ "$(uname -s)" != Linux ]; then
        echo "containers need Linux: use a virtual machine"
        return
    fi
    printf '5.12\n%s\n' "$(uname -r)" | sort -CV || echo "containers need Linux 5.12 or later, not $(uname -r): install a newer kernel"

    local as_root=() fix='in a system container, enable nesting; in a Docker container, use --privileged' error
    if [ "$(id -u)" = 0 ]; then
        can_create_cgroup /sys/fs/cgroup || can_create_cgroup /sys/fs/cgroup/pids ||
            echo "no writable cgroup file system is mounted on /sys/fs/cgroup: mount it; $fix"
    else
        missing_for_rootless
        as_root=(--map-root-user)
        fix='allow user namespaces as docs/rootless.md describes, or run this as root'
    fi

    local isolated=(env "PATH=$PATH:/usr/sbin:/sbin" unshare "${as_root[@]}" --mount --net --ipc --uts --pid --fork --mount-proc)
    if ! error=$("${isolated[@]}" true 2>&1); then
        echo "failed to create namespaces ($error): $fix"
        return
    fi

    # Shoal needs neither ip nor nft, so a missing program is not a fault.
    local module probe
    while read -r module probe; do
        PATH=$PATH:/usr/sbin:/sbin command -v "${probe%% *}" >/dev/null || continue
        # shellcheck disable=SC2086 # one argument per word
        "${isolated[@]}" $probe >/dev/null 2>&1 || echo "the kernel lacks $module: run \"sudo modprobe $module\" on the host"
    done <<'PROBES'
veth ip link add type veth
bridge ip link add type bridge
nf_tables nft add table inet probe
PROBES
}

can_create_cgroup() { [ -e "$1/cgroup.procs" ] && mkdir "$1/shoal-probe-$$" 2>/dev/null && rmdir "$1/shoal-probe-$$"; }

missing_for_rootless() {
    local user file name count total runtime=${XDG_RUNTIME_DIR:-/run/user/$UID} controllers path
    user=$(id -un 2>/dev/null) || user=$UID

    for file in /etc/subuid /etc/subgid; do
        total=0
        while IFS=: read -r name _ count; do
            case $name in "$user" | "$UID") total=$((total + count)) ;; esac
        done < <(grep -sE ':[0-9]+$' $file)
        [ $total -ge 65536 ] || echo "$user needs 65536 IDs in $file: add a line with an unused range, such as $user:100000:65536"
    done

    [ -c /dev/net/tun ] && (: <>/dev/net/tun) 2>/dev/null ||
        echo 'failed to open /dev/net/tun: run "sudo modprobe tun" and "sudo chmod 666 /dev/net/tun"'

    [ ! -S "$runtime/bus" ] || [ ! -S "$runtime/systemd/private" ] || return 0
    while IFS=: read -r _ controllers path; do
        [ -e /sys/fs/cgroup/cgroup.controllers ] || controllers=${controllers:-unified}
        [ ! -w "/sys/fs/cgroup/${controllers#name=}$path" ] || return 0
    done </proc/self/cgroup
    echo "no cgroup is delegated to $user: install dbus-user-session, and log in over SSH or on a console instead of using su or sudo. Without systemd, see docs/rootless.md"
}

# require LINES: fails with a list of the lines, unless there are none.
require() { [ -z "$1" ] || die "this machine is not ready:"$'\n'"$(sed 's/^/  - /' <<<"$1")"; }
