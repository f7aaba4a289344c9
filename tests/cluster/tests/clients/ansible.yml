- name: Create a swarm with an application
  hosts: localhost
  gather_facts: false
  tags: create
  tasks:
    - community.docker.docker_swarm:
        advertise_addr: 127.0.0.1
        default_addr_pool: [10.60.0.0/16]
        subnet_size: 25
        labels: {site: home}
        task_history_retention_limit: 2
        snapshot_interval: 5000
        keep_old_snapshots: 1
        log_entries_for_slow_followers: 400
        election_tick: 20
        heartbeat_tick: 2
        dispatcher_heartbeat_period: 9000000000
        node_cert_expiry: 360000000000000
        autolock_managers: true

    - community.docker.docker_network:
        name: front
        driver: overlay
        labels: {tier: front}
        driver_options: {com.docker.network.driver.mtu: 1400}
        ipam_config: [{subnet: 10.61.0.0/24, gateway: 10.61.0.9, iprange: 10.61.0.0/25}]
    - community.docker.docker_network: {name: back, driver: bridge, scope: swarm, attachable: true}
    - community.docker.docker_network: {name: _local, internal: true}
    - community.docker.docker_volume: {name: data, labels: {tier: front}}
    - community.docker.docker_secret: {name: password, data: example, labels: {tier: front}}
    - community.docker.docker_config: {name: settings, data: example, template_driver: golang}

    - community.docker.docker_swarm_service:
        name: web
        image: box:1
        command: sleep
        args: ["3600"]
        replicas: 2
        env: {MODE: production}
        labels: {tier: front}
        networks: [{name: front, aliases: [www]}, back]
        publish: [{published_port: 8080, target_port: 80}]
        secrets: [{secret_name: password}]
        configs: [{config_name: settings, filename: /settings}]
        mounts: [{type: volume, source: data, target: /data}, {type: tmpfs, source: "", target: /cache}]
        healthcheck: {test: [CMD, "true"], interval: 2s}
        limits: {cpus: 0.5, memory: 64M}
        logging: {driver: json-file, options: {max-size: 1m, cache-disabled: "true"}}
        placement: {constraints: [node.role == manager]}
        restart_config: {condition: on-failure, delay: 2s}
        update_config: {order: start-first, failure_action: rollback}
        stop_grace_period: 20s
    - community.docker.docker_swarm_service: {name: agent, image: "box:1", command: sleep 3600, mode: global}

- name: Remove a network while its tasks are stopping
  hosts: localhost
  gather_facts: false
  tags: remove
  tasks:
    - community.docker.docker_swarm_service: {name: web, state: absent}
    - community.docker.docker_network: {name: front, state: absent, force: true}
