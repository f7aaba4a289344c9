services:
  db:
    image: pg:${PG_VERSION:?}
    command: [sh, /postgres.sh]
    restart: unless-stopped
    stop_signal: SIGINT
    shm_size: 128m
    environment: [PGDATA=/data, "PASSWORD=${DB_PASSWORD}", NOT_SET]
    ports: ["${DB_PORT:-6000}:5432"]
    volumes: ["../shop/postgres.sh:/postgres.sh:ro", "./pgdata:/data"]
    secrets: [{source: root, target: password}, stored, pin]
    stop_grace_period: 1m
    ulimits: {nofile: 1024}
    deploy: {resources: {limits: {memory: 1G}}}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  web:
    build: ./web
    stop_signal: SIGKILL
    env_file: [.env, web.env]
    environment: {URL: "postgres://app:${DB_PASSWORD}@db", APP_KEY: "${APP_KEY}"}
    labels: {site: "https://${DOMAIN}"}
    mem_limit: 200m
    tmpfs: [/scratch]
    configs: [inline]
    volumes: ["./src:/src", /anonymous, "./conf:/etc/site:ro"]
    networks: {default: {aliases: [www, app]}}
    depends_on: {db: {condition: service_healthy}}
  cache:
    image: pg:15
    command: sleep ${NAP}
    container_name: memory
    restart: "no"
    stop_signal: SIGKILL
    profiles: [cache]
    user: root
    working_dir: /tmp
    hostname: memory
    cap_drop: [NET_RAW, MKNOD]
    security_opt: ["no-new-privileges:true"]
    extra_hosts: ["b:192.0.2.2", "a:192.0.2.1"]
    expose: [80]
    ports: ["127.0.0.1:7001:81", "7000:80/udp"]
    links: [db]
    logging: {options: {max-file: "2"}}
    healthcheck: {disable: true}
    volumes: ["/etc/passwd:/passwd:ro"]
  debug:
    image: pg:15
    profiles: [debug]
configs:
  inline: {content: text}
secrets:
  root: {file: ./root.txt}
  stored: {environment: DB_PASSWORD}
  pin: {environment: PIN}
