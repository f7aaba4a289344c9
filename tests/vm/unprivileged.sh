# Sourced by host.sh: Shoal as an ordinary user, and as root of an unprivileged system container.

# A checkout with a release and an image, which every user can read.
TRIAL=/opt/trial

prepare_trial() {
    [ ! -d $TRIAL ] || return 0
    mkdir -p $TRIAL/release
    cp -r deploy static-site $TRIAL/
    cp debug/shoal $TRIAL/release/shoal-0-linux-x86_64
    (cd $TRIAL/release && sha256sum shoal-* >SHA256SUMS)

    # Debian's nginx replaces the example's public base image.
    local root=/tmp/nginx
    mkdir -p $root/{etc/nginx,run,var/lib/nginx,var/log/nginx}
    # shellcheck disable=SC2046 # one argument per library
    cp -L --parents /usr/sbin/nginx /bin/busybox /etc/{passwd,group} $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') $root
    echo 'daemon off; user www-data; error_log /dev/stderr; events {}
        http { access_log /dev/stdout; server { root /usr/share/nginx/html; } }' >$root/etc/nginx/nginx.conf
    tar -C $root -cf $TRIAL/nginx.tar .
    chmod -R a+rX $TRIAL
}

# trial_quickstart SHELL: SHELL is a function that runs a command line.
trial_quickstart() {
    local said
    said=$($1 "PORT=8180 RELEASE=$TRIAL/release $TRIAL/deploy/quickstart.sh" 2>&1) || fail "$1: quickstart: $said"
    is "$1: three replicas respond" "$(grep -cE '^ +[0-9]+ task:' <<<"$said")" 3
    ok "$1: the quickstart is removed" "$1" "$TRIAL/deploy/quickstart.sh --clean"
}

# trial_project SHELL: needs a running daemon.
trial_project() {
    ok "$1: an image" "$1" "shoal import -c 'CMD [\"/usr/sbin/nginx\"]' $TRIAL/nginx.tar nginx:stable-alpine"
    ok "$1: the static site deploys" "$1" "cd $TRIAL/static-site && shoal deploy --yes"
    has "$1: it is served over HTTPS" "$($1 'shoal router ca >~/ca.pem; curl -sS --cacert ~/ca.pem https://site.localhost' 2>&1)" "Hello from Shoal"

    $1 'shoal run --name hog -m 16m nginx:stable-alpine /bin/busybox dd if=/dev/zero of=/dev/null bs=64M count=1'
    is "$1: a memory limit is enforced" "$($1 "shoal inspect -f '{{.State.ExitCode}} {{.State.OOMKilled}}' hog")" "137 true"
    # Debian 12's pasta is a finding of its own.
    until_ok "$1: the node is healthy" "$1" 'shoal doctor || shoal doctor 2>&1 | grep -cE "version of pasta|\b1 difference" | grep -qx 2'
}

as_user() { su --login trial --command "$1"; }

rootless() {
    local before
    prepare_trial
    useradd --create-home --shell /bin/bash trial
    loginctl enable-linger trial
    # pasta needs a default route.
    ip link add trial0 type veth peer name trial1
    ip address add 198.51.100.2/24 dev trial0
    ip link set trial0 up && ip link set trial1 up
    ip route add default via 198.51.100.1 metric 9999
    trial_quickstart as_user

    ok "a user's service" as_user 'mkdir -p ~/.config/systemd/user && cp /opt/trial/deploy/shoal-rootless.service ~/.config/systemd/user/ &&
        systemctl --user enable --now shoal-rootless'
    until_ok "the client finds the user's daemon" as_user 'shoal info --format {{.SecurityOptions}} | grep -q rootless'
    ok "a swarm without root" as_user 'shoal swarm init'
    sysctl -q net.ipv4.ip_unprivileged_port_start=80
    trial_project as_user
    refused "a limit without its controller" "not delegated" as_user 'shoal run --device-read-bps /dev/vda:1mb shoal/hello'

    busybox httpd -f -p 198.51.100.2:8181 -h $TRIAL/static-site/public &
    has "outbound traffic" "$(as_user 'shoal run --rm nginx:stable-alpine /bin/busybox timeout 20 /bin/busybox wget -qO- 198.51.100.2:8181' 2>&1)" "Hello from Shoal"
    kill $!

    before=$(pgrep -x nginx)
    ok "the user's service restarts" as_user 'systemctl --user restart shoal-rootless'
    until_ok "the next daemon runs commands in the old containers" as_user 'shoal exec site_web.1 /bin/busybox true'
    is "no container restarted" "$(pgrep -x nginx)" "$before"

    ok "the user's manager restarts, as after a reboot" systemctl restart "user@$(id -u trial)"
    until_ok "the site returns" as_user 'curl -fsS --max-time 5 --cacert ~/ca.pem https://site.localhost'

    ok "a purge without root" as_user 'systemctl --user disable --now shoal-rootless && shoal purge --rootless'
    until_ok "no scope remains" as_user '! systemctl --user list-units --type scope | grep shoal'
    is "no data remains" "$(ls /home/trial/.local/share)" ""
    sysctl -q net.ipv4.ip_unprivileged_port_start=1024
    ip link delete trial0
    loginctl disable-linger trial
}

in_lxc() { lxc-attach --name trial --clear-env --set-var HOME=/root -- bash -lc "$1"; }

# The container has Proxmox's defaults: unprivileged, with nesting. It shares the host's /usr.
system_container() {
    local root=/var/lib/lxc/trial/rootfs
    prepare_trial
    mkdir -p $root/{dev,opt,proc,root,run,sys,tmp,usr,var/lib,var/log}
    cp -a /bin /sbin /lib /lib64 /etc $root/
    rm -r $root/etc/systemd/system/*.wants
    chown -hR 1000000:1000000 $root
    echo root:1000000:65536 | tee -a /etc/subuid >>/etc/subgid
    cat >$root/../config <<CONFIG
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.apparmor.profile = generated
lxc.apparmor.allow_nesting = 1
lxc.idmap = u 0 1000000 65536
lxc.idmap = g 0 1000000 65536
lxc.net.0.type = empty
lxc.rootfs.path = dir:$root
lxc.mount.entry = /usr usr none bind,ro 0 0
lxc.mount.entry = /opt opt none bind,ro 0 0
CONFIG
    ok "an unprivileged container starts" lxc-start --name trial
    until_ok "it has booted" in_lxc 'systemctl is-active multi-user.target'
    has "its root is not the host's" "$(in_lxc 'cat /proc/self/uid_map')" 1000000
    trial_quickstart in_lxc

    ok "the system's service starts in it" in_lxc 'systemctl start shoal'
    until_ok "a swarm in it" in_lxc 'shoal swarm init --advertise-addr 127.0.0.1'
    trial_project in_lxc
    ok "the container is removed" lxc-destroy --force --name trial
}
