#!/bin/sh
# Prepares one end of an SSH connection. It runs in a sandbox, whose /run is private.
#   ssh.sh server DIRECTORY SHOAL SSHD SOCKET
#   ssh.sh client DIRECTORY SHOAL SERVER
set -eu
cd "$2"
mkdir /run/bin
ln -s "$3" /run/bin/shoal

if [ "$1" = server ]; then
    ssh-keygen -q -t ed25519 -N '' -f key
    mkdir /run/sshd
    printf '%s\n' 'root:*:0:0::/run:/bin/sh' 'sshd:*:990:65534::/run/sshd:/bin/false' >/run/passwd
    mount --bind /run/passwd /etc/passwd
    exec "$4" -f /dev/null -E "$PWD/sshd.log" -h "$PWD/key" -o "AuthorizedKeysFile=$PWD/key.pub" \
        -o StrictModes=no -o "SetEnv=PATH=/run/bin SHOAL_HOST=unix://$5"
fi

echo "* $(cat key.pub)" >known_hosts
printf '#!/bin/sh\nexec %s -F none -i %s -o UserKnownHostsFile=%s -o ConnectionAttempts=5 "$@"\n' \
    "$(command -v ssh)" "$PWD/key" "$PWD/known_hosts" >/run/bin/ssh
chmod +x /run/bin/ssh
/run/bin/ssh "root@$4" shoal version
