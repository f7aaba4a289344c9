# A preview has its own image, files, network, volume and route.
services:
  web:
    build:
      dockerfile_inline: |
        FROM busybox:1
        COPY files/release /
    command: sh -c 'tee /data/release </release; exec httpd -f -h /files'
    restart: always
    stop_grace_period: 0s
    volumes: ["./files:/files:ro", "data:/data"]
    x-routes: ["http://${COMPOSE_PROJECT_NAME}.example.com:80"]
    deploy:
      update_config: {monitor: 100ms}

volumes:
  data:
