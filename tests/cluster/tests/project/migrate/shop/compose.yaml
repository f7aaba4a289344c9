services:
  db:
    image: pg:15
    command: [sh, /postgres.sh]
    restart: always
    stop_signal: SIGINT
    ports: ["5432:5432"]
    volumes: ["./pgdata:/data", "./postgres.sh:/postgres.sh:ro"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  seed:
    image: pg:15
    command: [sh, -c, "echo seeded >>/files/seeds"]
    volumes: ["files:/files"]
  web:
    image: pg:15
    command: [sleep, "1000000"]
    stop_signal: SIGKILL
    environment: {PRICE: "$$5 and $${TAX}"}
    mem_limit: 200m
    tmpfs: [/scratch]
    secrets: [password]
    configs: [inline]
    volumes: ["files:/files", /anonymous, "./site.conf:/etc/site.conf", "/opt/uploads:/uploads"]
    depends_on:
      db: {condition: service_healthy}
      seed: {condition: service_completed_successfully}
configs:
  inline: {content: text}
secrets:
  password: {file: ./password}
volumes:
  files:
