# The services that are deployed only once.
x-common: &common
  image: busybox:1
  restart: always
  stop_grace_period: 0s

services:
  # Appends the query to its rows, and answers after the flush. Without a query, it lists them.
  db:
    <<: *common
    environment:
      SCRIPT: |
        #!/bin/sh -e
        printf 'Content-Type: text/plain\r\n\r\n'
        if [ -n "$$QUERY_STRING" ]; then
            printf '\n%s.\n' "$$QUERY_STRING" >>/data/rows
            sync /data/rows /data
        else
            cat /data/rows
        fi
        echo done
    command: sh -ec 'mkdir -p /db/cgi-bin; echo "$$SCRIPT" >/db/cgi-bin/rows; chmod +x /db/cgi-bin/rows; exec httpd -f -h /db'
    tmpfs: ["/db:exec"]
    volumes: ["data:/data"]
    networks: [backend]
    deploy:
      placement: {constraints: [node.hostname==node2]}
      update_config: {monitor: 100ms}

  pages:
    <<: *common
    command: httpd -f -h /etc -r pages
    x-routes: ["http://pages.example.com:80,ready=/group"]
    deploy:
      replicas: 3
      update_config: {monitor: 100ms}

  wiki:
    <<: *common
    command: httpd -f -h /etc -r wiki
    healthcheck: {test: "true"}
    x-routes: ["http://wiki.example.com:80,idle=10s"]
    deploy:
      update_config: {monitor: 100ms}

networks:
  backend: {external: true}

volumes:
  data:
