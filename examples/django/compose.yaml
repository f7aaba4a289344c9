name: notes

x-environments:
  # Reads .env.staging instead of .env.
  staging: {}
  preview:
    stack: pr-*
    env_file: []
    variables:
      DOMAIN: ${COMPOSE_PROJECT_NAME}.notes.localhost

# The web server and the worker run the same code with the same settings.
x-app: &app
  build: .
  restart: always
  environment:
    DOMAIN: ${DOMAIN:-notes.localhost}
  secrets: [db_password, secret_key]

services:
  web:
    <<: *app
    depends_on:
      db: {condition: service_healthy}
    # Runs once, before any replica is updated. If it fails, the old version keeps serving.
    pre_start:
      - command: python manage.py migrate
    x-routes:
      # A new replica gets requests only after it has rendered the front page.
      - ${DOMAIN:-notes.localhost}:8000,ready=/
    deploy:
      replicas: 2

  worker:
    <<: *app
    command: python manage.py worker
    # Lets the stop signal end the worker, which has no signal handler.
    init: true
    # The worker is updated after the migration.
    depends_on: [web]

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

secrets:
  db_password: {environment: DB_PASSWORD}
  secret_key: {environment: SECRET_KEY}
