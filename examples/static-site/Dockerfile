FROM nginx:stable-alpine
COPY public /usr/share/nginx/html
