FROM busybox:1 AS checked
COPY count.sh /src/
RUN --mount=type=cache,target=/cache --mount=type=secret,id=signature <<END
set -e
sh -n /src/count.sh
signature=$(cat /run/secrets/signature 2>/dev/null || echo unsigned)
busybox sed "s/@SIGNATURE@/$signature/" /src/count.sh >/cache/count
cp /cache/count /count && chmod 755 /count
END

FROM busybox:1
COPY --from=checked /count /www/cgi-bin/
CMD ["httpd", "-f", "-h", "/www"]
