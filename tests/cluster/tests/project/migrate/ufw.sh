#!/bin/sh
# Installs the ufw package that is unpacked in /srv/ufw, and closes all ports but SSH.
set -eu
cp -r /srv/ufw/usr /srv/ufw/etc /
[ ! -d /srv/ufw/lib ] || cp -r /srv/ufw/lib/ufw /lib/
cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw
for program in iptables iptables-restore ip6tables ip6tables-restore; do
    ln -sf xtables-nft-multi "/usr/sbin/$program"
done
ufw allow 22/tcp
ufw --force enable
