# Without virtual IPs, Swarm also works on a kernel that lacks IPVS.
version: "3.8"
services:
  db:
    image: pg:15
    command: [sh, /postgres.sh]
    stop_signal: SIGINT
    ports: [{target: 5432, published: 5433, mode: host}]
    volumes: ["data:/data"]
    configs: [{source: script, target: /postgres.sh}]
    secrets: [password]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname==node1]}}
  agent:
    image: pg:15
    command: [sleep, "1000000"]
    stop_signal: SIGKILL
    deploy: {mode: global, endpoint_mode: dnsrr}
  idle:
    image: pg:15
    command: [sleep, "1000000"]
    secrets: [unused]
    deploy: {replicas: 0, endpoint_mode: dnsrr}
configs:
  script: {file: ../shop/postgres.sh}
secrets:
  password: {file: ../shop/password}
  unused: {file: ../shop/site.conf}
volumes:
  data:
