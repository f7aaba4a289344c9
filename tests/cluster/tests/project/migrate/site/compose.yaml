services:
  db:
    extends: {file: ../shop/compose.yaml, service: db}
  # Built twice without a change. The registry has an older release.
  rebuilt:
    image: 127.0.0.1:5000/rebuilt
    build: {context: ., args: {NAME: rebuilt, RELEASE: current}}
    environment: {PRICE: "$$5 and 'tax'", EMPTY: "", LINES: "a\nb"}
    devices: ["/dev/zero:/dev/meter"]
    ports: ["8081:8000"]
  # A newer release is built, but not started.
  outdated:
    build: {context: ., args: {NAME: outdated, RELEASE: "${RELEASE:-current}"}}
    environment: {COLOUR: blue}
    ports: ["127.0.0.1:8082:8000"]
  # Its tag has moved in the registry.
  pulled:
    image: 127.0.0.1:5000/pulled
    deploy: {replicas: 2}
