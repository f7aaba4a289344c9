name: shop

x-app: &app
  build: .
  user: www-data
  volumes: [uploads:/uploads]

services:
  db:
    image: postgres:15
    restart: always
    volumes: [db:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h db, interval: 2s, start_period: 2m}
  redis:
    image: django
    restart: always
    command: redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no
    volumes: [./data/redis:/data]
  migrate:
    <<: *app
    command: django-admin migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    restart: always
    command: gunicorn --bind :8000 'django.core.wsgi:get_wsgi_application()'
    deploy: {replicas: 3}
    depends_on: &dependencies
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}
  worker:
    <<: *app
    restart: always
    init: true
    command: python3 -m shop.worker
    depends_on: *dependencies
  nginx:
    image: django
    restart: always
    command: nginx -g 'daemon off;'
    ports: ["8080:80"]
    volumes: [./nginx:/etc/nginx/sites-enabled:ro, uploads:/srv/uploads:ro]
    depends_on: [web]

volumes:
  db:
  uploads:
