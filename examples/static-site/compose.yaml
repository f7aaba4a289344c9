name: site

services:
  web:
    build: .
    restart: always
    x-routes:
      # The router gets the certificate, redirects HTTP to HTTPS, and compresses the responses.
      - ${DOMAIN:-site.localhost}:80,compress
    deploy:
      replicas: 2
