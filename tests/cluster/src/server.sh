#!/bin/sh
# Builds the root filesystem of an empty server and runs sshd in it. servers.rs starts this as PID 1 of new mount, PID, UTS
# and IPC namespaces. Every write goes to DIRECTORY; only /dev and /sys are shared with the test machine.
#
#   server.sh DIRECTORY HOSTNAME KEY PACKAGES
#
# KEY is both the host key and the users' key. PACKAGES holds the unpacked sshd and sudo.
set -eu
directory=$1 name=$2 key=$3 packages=$4
[ $$ = 1 ] || { echo "server.sh: not in a new PID namespace" >&2; exit 1; }
mount --make-rprivate /
# Copies of the mounts of other tests would keep their file systems alive through a power cut.
findmnt -rno TARGET | grep ^/tmp/shoal- | xargs -r umount -l 2>/dev/null || true
root=$directory/root
mkdir "$root"
mount --bind "$root" "$root"
cd "$root"
mkdir -p dev home/admin old proc root run sys tmp var/lib var/log var/tmp
chmod 1777 tmp var/tmp
ln -s ../run var/run

for top in usr etc bin sbin lib lib64; do
    if [ -L "/$top" ]; then
        cp -P "/$top" .
    elif [ -d "/$top" ]; then
        lower=/$top
        [ ! -d "$packages/$top" ] || lower=$packages/$top:$lower
        mkdir -p "$top" "$directory/upper/$top" "$directory/work/$top"
        mount -t overlay overlay -o "lowerdir=$lower,upperdir=$directory/upper/$top,workdir=$directory/work/$top" "$top"
    fi
done
mkdir -p "$directory/local/bin"
mount --bind "$directory/local" usr/local
mount -t proc proc proc
mount -t tmpfs -o mode=755 tmpfs run
mount --rbind /dev dev
mount --rbind /sys sys
install -D -m 600 "$key" run/sshd-test/key
install -m 644 "$key.pub" run/sshd-test/key.pub

PATH=/usr/sbin:/usr/bin:/sbin:/bin
pivot_root . old
cd /
umount -l /old
mount --make-rshared /

# From here on, the test machine's files are out of reach.
hostname "$name"
rm -rf /etc/shoal /etc/default/shoal /etc/systemd/system/shoal.service /etc/resolv.conf /etc/hosts /etc/environment
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
printf '127.0.0.1 localhost %s\n::1 localhost\n' "$name" >/etc/hosts
printf '%s\n' root:x:0:0::/root:/bin/sh admin:x:1000:1000::/home/admin:/bin/sh \
    sshd:x:990:65534::/run/sshd:/bin/false nobody:x:65534:65534::/:/bin/false >/etc/passwd
printf '%s\n' 'root:*:1::::::' 'admin:*:1::::::' >/etc/shadow
printf '%s\n' root:x:0: admin:x:1000: nogroup:x:65534: >/etc/group
rm -f /etc/gshadow
printf '%s\n' 'Defaults !fqdn' 'Defaults env_keep += RESTIC_DIR' 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
chown admin: /home/admin
mkdir /run/sshd
# RESTIC_DIR keeps the installer from downloading restic.
exec env -i /usr/sbin/sshd -D -e -f /dev/null -h /run/sshd-test/key -o AuthorizedKeysFile=/run/sshd-test/key.pub \
    -o PidFile=/run/sshd-test/pid -o PasswordAuthentication=no -o KbdInteractiveAuthentication=no -o SetEnv=RESTIC_DIR=/srv/restic
