FROM busybox:1 AS sorted
RUN --mount=source=guests.txt,target=/guests.txt --mount=type=cache,target=/cache \
    busybox sort -u /guests.txt >/cache/entries && busybox cp /cache/entries /entries

FROM busybox:1
COPY --from=sorted /entries /entries
CMD ["busybox", "cp", "/entries", "/book/"]
