#!/usr/bin/env python3
"""A service that stores one order per POST in PostgreSQL. It needs the Python package `psycopg`. Usage: service.py PORT"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


def execute(statement):
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        connection.execute(statement)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        try:
            execute("INSERT INTO orders DEFAULT VALUES")
            self.send_response(201)
        except psycopg.Error:
            self.send_response(503)
        self.end_headers()


execute("CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY)")
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
