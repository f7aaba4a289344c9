"""Serves the rows of a store and the names of uploads. A request for /NAME adds one of each."""

import os
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

env = os.environ.get
STORE, UPLOADS = os.environ["STORE"], env("UPLOAD_DIR", "uploads")
SERVER = {"host": env("DB_HOST", "localhost"), "password": env("DB_PASSWORD", "")}

if STORE == "sqlite":
    import sqlite3

    local = sqlite3.connect(env("DB_FILE", "app.db"))


def rows(added: str) -> list[str]:
    if STORE == "redis":
        import redis

        client = redis.Redis(**SERVER, port=int(env("DB_PORT", "6379")), socket_timeout=3)
        if added:
            client.sadd("rows", added)
        return [row.decode() for row in client.smembers("rows")]

    login = {**SERVER, "user": env("DB_USER", "app"), "database": env("DB_NAME", "app"), "connect_timeout": 3}
    if STORE == "postgres":
        import psycopg2

        connection = psycopg2.connect(**login, port=int(env("DB_PORT", "5432")))
    elif STORE == "mariadb":
        import pymysql

        connection = pymysql.connect(**login, port=int(env("DB_PORT", "3306")))
    else:
        connection = local

    cursor = connection.cursor()
    cursor.execute("create table if not exists orders (name text)")
    if added:
        cursor.execute(f"insert into orders values ('{added}')")
    connection.commit()
    cursor.execute("select name from orders")
    return [row[0] for row in cursor.fetchall()]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        added = self.path[1:] if self.path[1:].isalpha() else ""
        try:
            os.makedirs(UPLOADS, exist_ok=True)
            words = [f"row={row}" for row in rows(added)]
            if added:
                open(f"{UPLOADS}/{added}", "w").close()
            status, words = 200, words + [f"file={name}" for name in os.listdir(UPLOADS)]
        except Exception as error:
            status, words = 500, [repr(error)]

        self.send_response(status)
        self.end_headers()
        self.wfile.write(" ".join(words).encode())


time.sleep(int(env("DELAY", "0")))
HTTPServer((env("BIND", "127.0.0.1"), int(env("PORT", "8000"))), Handler).serve_forever()
