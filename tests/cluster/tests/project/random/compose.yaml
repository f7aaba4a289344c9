name: NAME
x-restore-points: all
x-quick: &quick
  restart: always
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 200ms}, restart_policy: {delay: 200ms}}
volumes:
  rows: {}
  uploads: PROTECTION
services:
  db:
    <<: *quick
    image: postgres:15
    command: [postgres]
    environment: {PGDATA: /var/lib/postgresql/data}
    volumes: ["rows:/var/lib/postgresql/data"]
  web:
    <<: *quick
    build: .
    environment: {GREETING: "${GREETING:-none}"}
    volumes: ["uploads:/uploads"]
    x-routes: ["http://shop.test:80"]
