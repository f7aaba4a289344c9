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
    secrets: [{source: root, target: password}]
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
  debug:
    image: pg:15
    profiles: [debug]
configs:
  inline: {content: text}
secrets:
  root: {file: ./root.txt}
