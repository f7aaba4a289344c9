# Prints facts about a server as NAME=VALUE lines, and changes nothing. survey.rs reads them.
echo "system=$(uname -s)"
echo "machine=$(uname -m)"
echo "time=$(date +%s)"
# Servers that were cloned from one image share their machine ID.
echo "identity=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
for program in bash cmp groupadd sha256sum; do
    command -v $program >/dev/null || echo "missing=$program"
done
[ ! -d /run/systemd/system ] || echo systemd=yes
[ ! -e /var/lib/shoal/swarm/membership.json ] || echo swarm_data=yes
for program in /usr/local/bin/shoal /usr/bin/shoal; do
    [ -x $program ] || continue
    echo "program=$program"
    echo "version=$($program --version)"
    echo "sha256=$(sha256sum <$program | cut -d ' ' -f 1)"
    [ ! -f $program-restic ] || echo "restic=$(sha256sum <$program-restic | cut -d ' ' -f 1)"
    break
done
if grep -qs '^ENABLED=yes' /etc/ufw/ufw.conf; then
    echo firewall=ufw
# Debian's SELinux policy discards the replies to firewall-cmd, so ask systemd.
elif systemctl is-active --quiet firewalld 2>/dev/null; then
    echo firewall=firewalld
elif nft list chain inet filter input >/dev/null 2>&1; then
    echo firewall=nftables
elif command -v iptables >/dev/null; then
    echo firewall=iptables
fi
