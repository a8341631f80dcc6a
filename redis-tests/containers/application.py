"""An application with redis-py that writes all the time, and checks its writes.

    application.py NAME single|cluster|group|proxy HOST...

It runs in a container, because the nodes have names that resolve only there. Each line of the input
is a JSON list with a method of `Application` and its arguments. Each line of the output is a reply.
"""

import base64
import json
import logging
import pathlib
import ssl
import sys
import tempfile
import threading
import time
import urllib.request

import redis

OPTIONS = {"socket_timeout": 2, "socket_connect_timeout": 1, "decode_responses": True}
ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException, OSError)
# These keys are enough for the autopilot to balance by memory.
FIRST_KEYS = 1000
BATCH = 1000
BREAK_S = 0.05


class Application:
    def __init__(self, name, kind, *hosts):
        self.name, self.kind, self.hosts = name, kind, hosts
        self.client = None
        # The TLS options of redis-py, and their equivalent for HTTPS.
        self.tls, self.https = {}, None
        # The writer holds the lock during a write, and `check` holds it to stop the writer.
        self.lock = threading.Lock()
        self.acknowledged, self.lost = 0, set()
        self.last_write, self.pause_s = 0, 0

    def key(self, number, writer=None):
        return f"{writer or self.name}:{number}"

    def value(self, number, writer=None):
        return self.key(number, writer).ljust(600, ".")

    def use_tls(self, files):
        folder = pathlib.Path(tempfile.mkdtemp(dir="/dev/shm"))
        for name, text in files.items():
            (folder / name).write_text(text)

        self.tls = {"ssl_ca_certs": f"{folder}/ca.crt", "ssl_certfile": f"{folder}/tls.crt",
                    "ssl_keyfile": f"{folder}/tls.key", "ssl_check_hostname": True}
        self.https = ssl.create_default_context(cafile=folder / "ca.crt")
        self.https.load_cert_chain(folder / "tls.crt", folder / "tls.key")

    def connect(self, password):
        """Only a new password makes a new client. So the library must recover by itself."""
        options = {**OPTIONS, "password": password}
        if self.tls:
            options |= {"ssl": True, **self.tls}
        if self.kind == "cluster":
            self.client = redis.RedisCluster(self.hosts[0], 6379, **options)
        elif self.kind == "group":
            # With retries, the library would ask a missing Sentinel again instead of the next one.
            sentinel = redis.Sentinel([(host, 26379) for host in self.hosts],
                                      sentinel_kwargs={**options, "retry": None}, **options)
            self.client = sentinel.master_for("mymaster")
        else:
            port = 6380 if self.kind == "proxy" else 6379
            self.client = redis.Redis(self.hosts[0], port, **options)

    def begin(self):
        pipeline = self.client.pipeline(transaction=False)
        for number in range(FIRST_KEYS):
            pipeline.set(self.key(number), self.value(number))
        pipeline.execute()
        self.acknowledged, self.last_write = FIRST_KEYS, time.monotonic()
        threading.Thread(target=self.write_forever, daemon=True).start()

    def write_forever(self):
        """A failed write is repeated. So the outage of a single shard counts in full."""
        while True:
            time.sleep(BREAK_S)
            with self.lock:
                try:
                    self.client.set(self.key(self.acknowledged), self.value(self.acknowledged))
                except ERRORS as error:
                    logging.warning("write %d: %r %s", self.acknowledged, error, error)
                    continue
                pause_s = time.monotonic() - self.last_write
                if pause_s > 1:
                    logging.warning("write %d: a pause of %.1f s", self.acknowledged, pause_s)
                self.last_write += pause_s
                self.pause_s = max(self.pause_s, pause_s)
                self.acknowledged += 1

    def writes(self):
        return self.acknowledged

    def count_missing(self, writer, count):
        """Checks a copy of the first `count` writes of another application."""
        return len(list(self.missing(writer, count)))

    def missing(self, writer, count):
        for first in range(0, count, BATCH):
            numbers = range(first, min(first + BATCH, count))
            pipeline = self.client.pipeline(transaction=False)
            for number in numbers:
                pipeline.get(self.key(number, writer))
            for number, value in zip(numbers, pipeline.execute()):
                if value != self.value(number, writer):
                    yield number

    def check(self):
        """Reads all keys. Returns the longest pause and the losses since the last check."""
        with self.lock:
            began = time.monotonic()
            try:
                lost = set(self.missing(self.name, self.acknowledged)) - self.lost
                keys = self.client.scan_iter(count=BATCH)
                foreign = [key for key in keys if not key.startswith(self.key(""))]
            finally:
                self.last_write += time.monotonic() - began
            if lost:
                logging.warning("lost: %s", sorted(lost))
            self.lost |= lost
            pause_s, self.pause_s = self.pause_s, 0
        return {"pause_s": pause_s, "lost": len(lost), "foreign": foreign[:10]}

    def ask(self, host, password, *command):
        """Sends a command to one node, and returns the reply as it is."""
        connect = redis.SSLConnection if self.tls else redis.Connection
        connection = connect(host=host, password=password, **OPTIONS, **self.tls)
        try:
            connection.send_command(*command)
            return connection.read_response()
        finally:
            connection.disconnect()

    def scrape(self, host, password):
        login = base64.b64encode(f"metrics:{password}".encode()).decode()
        request = urllib.request.Request(f"{'https' if self.tls else 'http'}://{host}:8080/metrics",
                                         headers={"Authorization": f"Basic {login}"})
        return urllib.request.urlopen(request, timeout=10, context=self.https).read().decode()

    def admits(self, host, password):
        try:
            return self.ask(host, password, "PING") == "PONG"
        except redis.AuthenticationError:
            return False


def main():
    logging.basicConfig(format="%(asctime)s %(message)s")
    application = Application(*sys.argv[1:])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            reply = {"result": getattr(application, method)(*arguments)}
        except ERRORS as error:
            reply = {"error": f"{error!r} {error}"}
        print(json.dumps(reply), flush=True)


main()
