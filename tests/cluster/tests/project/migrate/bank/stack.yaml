# Without virtual IPs, Swarm also works on a kernel that lacks IPVS.
version: "3.8"
x-postgres: &postgres
  image: pg:15
  command: [sh, /postgres.sh]
  stop_signal: SIGINT
  configs: [{source: script, target: /postgres.sh}]
x-sleep: &sleep
  image: pg:15
  command: [sleep, "1000000"]
  stop_signal: SIGKILL
services:
  db:
    <<: *postgres
    environment: {KEY: "${KEY}"}
    ports: [{target: 5432, published: 5433, mode: host}]
    volumes: ["data:/data"]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname==node2]}}
  ledger:
    <<: *postgres
    image: app:1
    command: [sh, -c, "busybox httpd -p 80; exec sh /postgres.sh"]
    ports: [{target: 5432, published: 5434, mode: host}, {target: 80, published: 5435, mode: host}]
    volumes: ["/opt/ledger:/data"]
    secrets: [password]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.labels.disk == ssd]}}
  # No constraint leads it back to its data.
  roaming:
    <<: *postgres
    ports: [{target: 5432, published: 5436, mode: host}]
    volumes: ["roaming:/data"]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.role == worker]}}
  # Its volume has the name of the database's, on another node.
  namesake:
    <<: *sleep
    volumes: ["data:/data"]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.role == manager]}}
  stateless:
    <<: *sleep
    deploy: {mode: global, endpoint_mode: dnsrr, placement: {constraints: [node.labels.disk == ssd]}}
  agent:
    <<: *sleep
    volumes: ["spool:/own"]
    deploy: {mode: global, endpoint_mode: dnsrr}
  shard:
    <<: *sleep
    volumes: ["shard:/own"]
    deploy: {replicas: 3, endpoint_mode: dnsrr}
configs:
  script: {file: ../shop/postgres.sh}
secrets:
  password: {file: ../shop/password}
volumes:
  data:
  roaming:
  spool:
  shard: {name: "shard-{{.Task.Slot}}"}
