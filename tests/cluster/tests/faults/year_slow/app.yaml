# Each release has a new layer and new shipped files.
services:
  web:
    build:
      dockerfile_inline: |
        FROM busybox:1
        COPY --chmod=755 rows.sh /www/cgi-bin/rows
        COPY files/release /
        RUN head -c 262144 /dev/urandom >/bundle
    command: httpd -f -v -h /www
    restart: always
    stop_grace_period: 0s
    volumes: ["./files:/www/files:ro"]
    networks: [backend]
    x-routes: ["${SCHEME}://${COMPOSE_PROJECT_NAME}.example.com:80,ready=/files/release"]
    deploy:
      replicas: 2
      update_config: {monitor: 100ms, parallelism: 2}

networks:
  backend: {external: true}
