# pg_dump must be at least as new as the server.
FROM postgres:17
COPY --chmod=755 dump.sh /usr/local/bin/
CMD ["dump.sh"]
