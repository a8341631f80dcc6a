"""A small client of one node. Used by the other programs of this folder."""

import socket


class Refused(Exception):
    """An error reply."""


def encode(words):
    """A request. Words are bytes, or anything that has a text."""
    parts = [b"*%d\r\n" % len(words)]
    for word in words:
        word = word if isinstance(word, bytes) else str(word).encode()
        parts.append(b"$%d\r\n%s\r\n" % (len(word), word))
    return b"".join(parts)


class Connection:
    """A client connection. The caller must close the connection after an `OSError`."""

    def __init__(self, port, timeout_s, host="127.0.0.1"):
        self.socket = socket.create_connection((host, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def ask(self, *words):
        self.socket.sendall(encode(words))
        return self.reply()

    def reply(self):
        line = self.input.readline().decode()
        if not line.endswith("\r\n"):
            raise OSError("the node closed the connection")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Refused(rest)
        if kind == "*":
            return [self.reply() for _ in range(int(rest))]
        if kind == "$" and rest == "-1":
            return None
        if kind == "$":
            return self.input.read(int(rest) + 2)[:-2].decode()
        return rest

    def info(self, section):
        lines = self.ask("INFO", section).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def close(self):
        self.input.close()
        self.socket.close()
