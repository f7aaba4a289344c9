#cloud-config
# Sets up a worker. It needs the address of a manager and the token from:
#   shoal swarm join-token --quiet worker
# Fill in /etc/shoal/node.env below. firewall.md lists the ports to open between the nodes.
packages:
  - curl
  - nftables
write_files:
  - path: /etc/shoal/node.env
    permissions: "0600"
    content: |
      # The URL of the binary for this machine's architecture, and its SHA-256.
      SHOAL_URL=https://FILL-IN/shoal
      SHOAL_SHA256=FILL-IN
      # The same for the release's restic-linux-ARCH. Without it, backups need the system's restic.
      RESTIC_URL=
      RESTIC_SHA256=
      # The address or interface at which other nodes reach this one. Leave it empty if there is only one.
      ADVERTISE=
      # HOST:2377 of a manager and the token for workers.
      JOIN_ADDRESS=FILL-IN:2377
      JOIN_TOKEN=FILL-IN
  - path: /etc/systemd/system/shoal.service
    permissions: "0644"
    content: |
      [Unit]
      Description=Shoal, a container orchestrator
      Documentation=file:/usr/local/share/doc/shoal/docs/README.md
      After=network-online.target nftables.service firewalld.service ufw.service time-sync.target
      Wants=network-online.target
      # Keep retrying a failed start, because the network may come up late.
      StartLimitIntervalSec=0

      [Service]
      Type=exec
      # Put settings in /etc/shoal/daemon.json, or flags in /etc/default/shoal: SHOAL_FLAGS="--label zone=a --insecure-registry registry:5000"
      EnvironmentFile=-/etc/default/shoal
      ExecStart=/usr/local/bin/shoal daemon --group shoal $SHOAL_FLAGS
      # The first command makes "systemctl reload" fail if the file is invalid.
      ExecReload=/usr/local/bin/shoal daemon --validate --group shoal $SHOAL_FLAGS
      ExecReload=/bin/sh -c 'kill -HUP $$MAINPID'
      Restart=always
      RestartSec=1s
      # Stop only the daemon. The supervisor and the containers keep running, and the next daemon adopts
      # them, so an upgrade needs only a restart.
      KillMode=process
      # At shutdown, the daemon first stops each container with its stop signal and grace period. Otherwise it exits quickly.
      TimeoutStopSec=2min
      # At shutdown, send SIGTERM to any remaining containers and kill them after ten seconds. systemd would wait 90 seconds
      # for containers that ignore the signal.
      ExecStopPost=-/bin/sh -c '[ "$$(systemctl is-system-running)" = stopping ] || exit 0; \
          cd "/sys/fs/cgroup/shoal-$$(cat /var/lib/shoal/instance)" && [ -e cgroup.kill ] || exit 0; \
          find . -name cgroup.procs -exec cat {} + | xargs -r kill; \
          for i in 1 2 3 4 5 6 7 8 9 10; do grep -q "populated 0" cgroup.events && exit 0; sleep 1; done; \
          echo 1 >cgroup.kill'
      # The daemon creates the containers' cgroups itself.
      Delegate=yes
      TasksMax=infinity
      LimitNOFILE=1048576
      LimitNPROC=infinity
      LimitCORE=infinity
      # Make the daemon the last choice of the OOM killer. Containers have their own score.
      OOMScoreAdjust=-500

      [Install]
      WantedBy=multi-user.target
  - path: /usr/local/sbin/shoal-first-boot
    permissions: "0755"
    content: |
      #!/bin/sh
      # Installs the binary, starts the daemon, and joins the swarm. Safe to run again.
      set -eu
      . /etc/shoal/node.env
      download() {
          [ ! -x "$1" ] || return 0
          curl -fsSL --retry 10 --retry-connrefused -o "$1.new" "$2"
          echo "$3  $1.new" | sha256sum --check --quiet
          chmod 755 "$1.new"
          mv "$1.new" "$1"
      }
      download /usr/local/bin/shoal "$SHOAL_URL" "$SHOAL_SHA256"
      [ -z "${RESTIC_URL:-}" ] || download /usr/local/bin/shoal-restic "$RESTIC_URL" "$RESTIC_SHA256"
      getent group shoal >/dev/null || groupadd --system shoal
      systemctl daemon-reload
      systemctl enable --now shoal.service
      until shoal info >/dev/null 2>&1; do sleep 1; done
      [ "$(shoal info --format '{{.Swarm.LocalNodeState}}')" = inactive ] || exit 0
      set -- ${ADVERTISE:+--advertise-addr "$ADVERTISE"}
      # The manager may be starting up as well.
      until shoal swarm join "$@" --token "$JOIN_TOKEN" "$JOIN_ADDRESS"; do sleep 5; done
      # Remove the token, which is no longer needed.
      sed -i 's/^JOIN_TOKEN=.*/JOIN_TOKEN=/' /etc/shoal/node.env
runcmd:
  - [/usr/local/sbin/shoal-first-boot]
