"""A TCP proxy that stands between a tool and a node."""

import contextlib
import queue
import socket
import threading
import time

from deployment import HOST


def in_background(work, *args):
    thread = threading.Thread(target=work, args=args, daemon=True)
    thread.start()
    return thread


class Proxy:
    """Delays and rewrites both directions. While `is_cut`, connections go silent for good, as in a partition."""

    def __init__(self, port, delay_seconds=0, rewrite=lambda data: data):
        self.delay_seconds = delay_seconds
        self.rewrite = rewrite
        self.listener = socket.create_server((HOST, 0))
        self.address = f"{HOST}:{self.listener.getsockname()[1]}"
        self.is_cut = False
        in_background(self.accept, port)

    def accept(self, port):
        while True:
            client = self.listener.accept()[0]
            try:
                ends = client, socket.create_connection((HOST, port))
            except OSError:
                # The node is down, for example because the lab stops it before the follower.
                client.close()
                continue

            for sender, receiver in (ends, ends[::-1]):
                receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                in_flight = queue.SimpleQueue()
                in_background(self.receive, sender, in_flight)
                in_background(self.deliver, receiver, in_flight)

    def receive(self, sender, in_flight):
        is_silent = False
        with contextlib.suppress(OSError):
            while data := sender.recv(1 << 20):
                is_silent |= self.is_cut
                if not is_silent:
                    in_flight.put((time.monotonic() + self.delay_seconds, self.rewrite(data)))
        in_flight.put(None)

    def deliver(self, receiver, in_flight):
        with contextlib.suppress(OSError):
            for due, data in iter(in_flight.get, None):
                time.sleep(max(0, due - time.monotonic()))
                receiver.sendall(data)
            receiver.shutdown(socket.SHUT_RDWR)
