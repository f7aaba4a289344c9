#!/bin/sh
# The application: it passes each request to the database.
printf 'Content-Type: text/plain\r\n\r\n'
printf 'GET /cgi-bin/rows?%s HTTP/1.0\r\n\r\n' "$QUERY_STRING" | nc -w 2 books_db 80 2>&1
