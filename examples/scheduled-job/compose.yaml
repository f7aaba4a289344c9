name: nightly

services:
  dump:
    build: .
    init: true
    environment:
      PGHOST: db
      PGUSER: postgres
    secrets: [db_password]
    volumes:
      - dumps:/dumps
    deploy:
      mode: replicated-job
      labels:
        shoal.schedule: "0 3 * * *"
        shoal.schedule.timeout: 1h
      restart_policy: {condition: on-failure, delay: 1m, max_attempts: 3}

  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      start_period: 5m

volumes:
  data:
  dumps:

secrets:
  db_password: {environment: DB_PASSWORD}
