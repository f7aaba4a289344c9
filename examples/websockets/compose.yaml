name: chat

services:
  web:
    build: .
    restart: always
    x-routes:
      # WebSockets need no option. The router keeps idle ones open.
      - ${DOMAIN:-chat.localhost}:3000
