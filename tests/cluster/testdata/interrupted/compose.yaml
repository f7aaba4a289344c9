x-quick: &quick
  image: shoal/hello
  restart: always
  deploy: {update_config: {monitor: 100ms}}
services:
  db: {<<: *quick, volumes: ['rows:/rows']}
  web: {<<: *quick, depends_on: [db], ports: ['80']}
volumes: {rows: }
