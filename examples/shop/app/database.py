"""A client for Redis that is small enough to run in the stock Python image, which has none."""

import os
import socket


def call(*words):
    """Runs one command on a new connection, and returns its reply."""
    with socket.create_connection((os.environ["DB_HOST"], 6379), timeout=30) as connection:
        stream = connection.makefile("rwb")
        request(stream, "AUTH", os.environ["DB_PASSWORD"])
        return request(stream, *words)


def request(stream, *words):
    stream.write(b"*%d\r\n" % len(words))
    for word in words:
        data = str(word).encode()
        stream.write(b"$%d\r\n%s\r\n" % (len(data), data))
    stream.flush()
    return read_reply(stream)


def read_reply(stream):
    line = stream.readline().decode().rstrip()
    kind, text = line[:1], line[1:]
    if kind == "+":
        return text
    if kind == ":":
        return int(text)
    if kind == "$":
        return stream.read(int(text) + 2)[:-2].decode()
    if kind == "*":
        return [read_reply(stream) for _ in range(int(text))]
    raise ConnectionError(text or "the database has closed the connection")
