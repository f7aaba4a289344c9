# A guest book: `web` shows what `api` counts of the entries that `worker` writes.
services:
  web:
    image: ${PREFIX}-web
    build: {context: web, secrets: [signature]}
    ports: ["127.0.0.1:8087:80"]
    depends_on: [api]
  api:
    image: ${PREFIX}-api
    build: {context: api, secrets: [signature]}
    volumes: ["book:/book"]
  worker:
    image: ${PREFIX}-worker
    build: worker
    volumes: ["book:/book"]
volumes:
  book:
secrets:
  signature: {file: signature.txt}
