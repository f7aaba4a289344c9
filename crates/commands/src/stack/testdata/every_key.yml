# Every key of the Compose Specification that a stack takes, so that a test can see what changes without it. The files are
# told apart by their marks, since some keys exclude others.
### whole.yml
models: {chat: {model: chat}}
name: whole
version: "3.8"
include:
  - {path: included.yml, env_file: included.env, project_directory: elsewhere}
services:
  a:
    annotations: {a: b}
    attach: false
    blkio_config: {weight: 300}
    build: {context: ., args: [A=1], ssh: [default]}
    cap_add: [NET_ADMIN]
    cap_drop: [CHOWN]
    cgroup: host
    cgroup_parent: x
    cgroupns_mode: host
    command: [sleep, "1"]
    configs: [{source: page, target: /page, uid: "1", gid: "2", mode: 0440}]
    container_name: x
    cpu_count: 1
    cpu_percent: 50
    cpu_period: 1000
    cpu_quota: 500
    cpu_rt_period: 1000
    cpu_rt_runtime: 500
    cpu_shares: 10
    cpuset: "0"
    depends_on: {c: {condition: service_healthy, required: false, restart: true}}
    deploy:
      endpoint_mode: dnsrr
      labels: {a: b}
      mode: replicated
      placement:
        constraints: [node.role == manager]
        max_replicas_per_node: 2
        preferences: [{spread: node.labels.zone}]
      replicas: 2
      resources:
        limits: {cpus: 0.5, memory: 64M, pids: 10}
        reservations:
          cpus: "0.1"
          devices: [{capabilities: [gpu]}]
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]
          memory: 32M
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 3s}
      rollback_config: &step {delay: 1s, failure_action: continue, max_failure_ratio: 0.5, monitor: 2s, order: start-first, parallelism: 2}
      update_config: *step
    develop: {watch: [{path: ., action: sync}]}
    device_cgroup_rules: ["c 1:3 r"]
    devices: [{source: /dev/null, target: /dev/x}]
    dns: 10.0.0.1
    dns_opt: ["ndots:1"]
    dns_search: [example.com]
    domainname: example.com
    entrypoint: sh -c
    env_file: [{path: missing.env, required: false}, {path: raw.env, format: raw}]
    environment: {A: "1"}
    expose: [80]
    external_links: [x]
    extra_hosts: ["h:10.0.0.2"]
    gpus: all
    group_add: [100]
    healthcheck: {test: "true", interval: 1s, retries: 2, start_interval: 1s, start_period: 2s, timeout: 3s}
    hostname: h
    image: x
    init: true
    ipc: host
    isolation: default
    label_file: label.env
    labels: [c=d]
    links: [b]
    logging: {driver: json-file, options: {max-size: 1m}}
    mac_address: "02:42:ac:11:65:43"
    mem_swappiness: 1
    memswap_limit: 1g
    network_mode: bridge
    networks:
      back:
        aliases: [other]
        driver_opts: {a: b}
        gw_priority: 1
        interface_name: eth9
        ipv4_address: 10.0.0.9
        ipv6_address: "::9"
        link_local_ips: [169.254.1.1]
        mac_address: "02:42:ac:11:65:43"
        priority: 1
    oom_kill_disable: true
    oom_score_adj: 5
    pid: host
    platform: linux/amd64
    ports: [{target: 80, published: "8080", protocol: udp, mode: host, host_ip: 127.0.0.1, name: web, app_protocol: http}]
    post_start: [{command: x}]
    pre_start: [{command: x, environment: {A: b}, image: y, per_replica: false, privileged: true, user: "1", working_dir: /x}]
    pre_stop: [{command: x}]
    privileged: true
    pull_policy: always
    pull_refresh_after: 1d
    read_only: true
    runtime: runc
    secrets: [{source: key, target: k, uid: "1", gid: "2", mode: "0400"}]
    security_opt: ["no-new-privileges:true"]
    shm_size: 128m
    stdin_open: true
    stop_grace_period: 1s
    stop_signal: SIGINT
    storage_opt: {size: 1G}
    sysctls: {net.core.somaxconn: 1024}
    tmpfs: /run:size=1m
    tty: true
    ulimits: {nofile: {soft: 1, hard: 2}}
    use_api_socket: false
    user: "1000"
    userns_mode: host
    uts: host
    volumes:
      - {type: bind, source: ./here, target: /b, read_only: true, consistency: cached, bind: {create_host_path: true, propagation: rshared, recursive: disabled, selinux: z}}
      - {type: volume, source: data, target: /v, volume: {labels: {c: d}, nocopy: true, subpath: x}}
      - {type: tmpfs, target: /t, tmpfs: {mode: 0700, size: 1m}}
      - {type: image, source: "x:1", target: /i, image: {subpath: x}}
    working_dir: /w
  b: {image: y, profiles: [never], networks: {back: null}}
  c: {image: z, networks: [back]}
networks:
  back:
    attachable: true
    driver: other
    driver_opts: {a: b}
    enable_ipv4: true
    enable_ipv6: true
    internal: true
    ipam:
      driver: default
      config: [{subnet: 10.1.0.0/24, gateway: 10.1.0.1, ip_range: 10.1.0.0/25, aux_addresses: {h: 10.1.0.5}}]
      options: {a: b}
    labels: {a: b}
    name: named
volumes:
  data: {driver: local, driver_opts: {type: tmpfs, device: tmpfs}, labels: {a: b}, name: named}
secrets:
  key: {file: label.env, labels: {a: b}, name: named, template_driver: golang}
configs:
  page: {content: text, labels: {a: b}, name: named, template_driver: golang}
### older.yml
services:
  a:
    cpus: 0.5
    extends: {file: included.yml, service: extended}
    mem_limit: 64m
    mem_reservation: 32m
    networks: [outside]
    pids_limit: 10
    restart: on-failure
    scale: 2
    secrets: [one, two]
    configs: [one, two]
    volumes: ["outside:/x"]
  b:
    deploy: {mode: global}
    healthcheck: {disable: true}
    image: x
    volumes: [{type: cluster, source: "group:g", target: /c, cluster: {}}]
networks:
  outside: {external: {name: named}}
volumes:
  outside: {external: {name: named}}
secrets:
  one: {environment: VARIABLE}
  two: {external: {name: named}}
  three: {driver: d, driver_opts: {a: b}}
configs:
  one: {environment: VARIABLE}
  two: {external: {name: named}}
  three: {file: label.env}
  four: {driver: d, driver_opts: {a: b}}
### included.yml
services:
  extended: {image: "x:${TAG:-none}", volumes: ["./below:/below"]}
### included.env
TAG=1
### .env
VARIABLE=value
### raw.env
QUOTED="text"
### label.env
LABEL="text"
