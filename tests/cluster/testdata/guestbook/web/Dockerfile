FROM busybox:1 AS site
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/cache --mount=type=secret,id=signature \
    sh render.sh pages /cache /site

FROM busybox:1
COPY --from=site --chown=www:www /site /www
COPY --chmod=755 guests.sh /www/cgi-bin/guests
CMD ["httpd", "-f", "-h", "/www"]
