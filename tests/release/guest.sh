# The checks that run in the machine of vm.sh.
# shellcheck shell=sh
status=0

# check NAME TEXT COMMAND...: the command must succeed and print the text.
check() {
    name=$1 text=$2
    shift 2
    if output=$("$@" 2>&1) && echo "$output" | grep -qF -e "$text"; then
        echo "ok: $name"
    else
        printf 'FAILED: %s: expected "%s" in:\n%s\n' "$name" "$text" "$output"
        status=1
    fi
}
eventually() {
    for _ in $(seq 30); do
        if "$@" 2>/dev/null; then return; fi
        sleep 2
    done
    "$@"
}
fails() { ! "$@"; }
curl() { chroot /tools /usr/bin/curl --fail --silent --show-error --max-time 60 "$@"; }

# Every lookup fails if the program follows this file.
printf '%s\n' 'hosts: resolve myhostname' 'passwd: sss systemd' 'group: sss systemd' >/etc/nsswitch.conf
echo 'root:x:0:0::/root:/bin/sh' | tee /tools/etc/passwd >/etc/passwd
printf '%s\n' root:x:0: shoal:x:987: >/etc/group
echo '127.0.0.1 localhost in-file.test' >/etc/hosts
printf '%s\n' 'nameserver 192.0.2.2' 'search test' >/etc/resolv.conf
chroot /tools /usr/sbin/dnsmasq --no-daemon --no-resolv --no-hosts --bind-interfaces --listen-address 192.0.2.2 \
    --user=root --local=/test/ --host-record in-dns.test,127.0.0.1 2>/var/dnsmasq.log &

echo "$(shoal --version) on $(uname -mr)"
shoal daemon --group shoal --host unix:///run/shoal/shoal.sock --host tcp://127.0.0.1:2375 2>/var/shoal.log &
while [ ! -S /run/shoal/shoal.sock ] && kill -0 $!; do sleep 1; done
eventually shoal info >/dev/null || exit 1
check "the socket's group comes from /etc/group" 987 stat -c %g /run/shoal/shoal.sock
for host in in-file.test in-dns.test in-dns; do
    check "$host resolves" "$(uname -m)" shoal --host "tcp://$host:2375" info
done
check "an unknown name is an error" unknown.test fails shoal --host tcp://unknown.test:2375 info

mkdir -p /tmp/image/bin /tmp/image/etc /tmp/project
cp -a /bin/. /tmp/image/bin/
cp /etc/nsswitch.conf /etc/passwd /tmp/image/etc/
echo 'app:x:1234:1234::/:/bin/sh' >>/tmp/image/etc/passwd
tar -c -C /tmp/image . | shoal import - busybox >/dev/null
check "a container's user comes from its image" uid=1234 shoal run --rm --user app busybox id
check "the init process starts its command" "parent 1" shoal run --rm --init busybox sh -c 'echo parent $PPID'
check "the default seccomp profile refuses a user namespace" "not permitted" fails shoal run --rm busybox unshare -U true
check "an unconfined container creates one" created shoal run --rm --security-opt seccomp=unconfined busybox unshare -U echo created

printf '%s\n' 'FROM busybox' 'COPY Dockerfile /' 'RUN uname -m >/built && ln /built /linked' >/tmp/project/Dockerfile
check "an image builds" sha256: shoal build --quiet --tag built /tmp/project
check "the built image runs" "$(uname -m)" shoal run --rm built cat /linked

# The names of these layers do not fit into one option of fsconfig(2).
{ echo 'FROM scratch' && seq 110 | sed 's|^|COPY Dockerfile /|'; } >/tmp/project/Dockerfile
shoal build --quiet --tag layered /tmp/project >/dev/null
check "an image with 110 layers is mounted" /x/110 shoal run --rm --mount type=image,source=layered,target=/x busybox ls /x/1 /x/110

check "a swarm starts" "is now a manager" shoal swarm init --advertise-addr 192.0.2.2
shoal network create --driver overlay --attachable app >/dev/null
timeout 600 shoal service create --quiet --name web --network app --replicas 3 --publish 8080:80 --route web.test:80 shoal/hello >/dev/null
check "three replicas run" 3/3 shoal service ls
check "the published port answers" "200 OK" eventually curl --include http://192.0.2.2:8080/
eventually shoal router ca >/tools/ca.pem
check "the route answers over HTTPS" "HTTP/2 200" eventually curl --include --cacert /ca.pem --resolve web.test:443:192.0.2.2 https://web.test/
for host in tasks.web in-dns.test; do
    check "a container resolves $host" "Name:" eventually shoal run --rm --network app busybox nslookup -type=a $host.
done
shoal swarm leave --force >/dev/null

# The skipped test's long layer names need overlayfs's lowerdir+ option, which Debian 12's kernel lacks.
for tests in /var/job/deps/*; do
    [ ! -f "$tests" ] || "$tests" --quiet --color never --test-threads 1 --skip many_image_layers seccomp isolation:: sys::memory || status=1
done
exit $status
