"""Tests backups and archives against seaweedfs, through a TLS proxy that injects faults.

Usage: s3.py REDIS_RUST WEED EMPTY_DIRECTORY. All servers listen only on the loopback interface.
"""

import atexit
import contextlib
import http.client
import http.server
import json
import os
import pathlib
import re
import signal
import ssl
import subprocess
import sys
import threading
from urllib.parse import parse_qs, urlsplit

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "lib"))

from servers import HOST, ChildProcess, free_port, server_options, wait_until

SERVER, WEED = map(os.path.abspath, sys.argv[1:3])
KEY, SECRET, TOKEN = "the-key-id", "the-secret-key", "the-session-token"
processes = []


def start(*command):
    processes.append(ChildProcess(command, ".", f"{len(processes)}.log"))
    return processes[-1]


def tool(*words, fails=False, **variables):
    ended = subprocess.run(["./redis-cli", "--cluster", *words], env=os.environ | variables,
                           stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    assert ended.returncode == int(fails), ended.stdout
    assert not re.search(f"{KEY}|{SECRET}|{TOKEN}|X-Amz", ended.stdout), ended.stdout
    return ended.stdout


class Node:
    def __init__(self):
        self.port = str(free_port())
        self.address = f"{HOST}:{self.port}"
        start(SERVER, *server_options(self.port), "--rdbcompression", "no",
              "--repl-diskless-sync-delay", 0, "--change-feed-size", "16mb")
        wait_until(lambda: self.call("PING") == "PONG", "a node")

    def call(self, line):
        command = ["./redis-cli", "-p", self.port, *line.split()]
        return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def start_seaweedfs():
    """Returns the port. Anonymous requests may create the bucket, but signed ones are verified."""
    keys = [{"accessKey": KEY, "secretKey": SECRET}]
    identities = [{"name": "anonymous", "actions": ["Admin"]},
                  {"name": "backup", "credentials": keys, "actions": ["Read", "Write", "List"]}]
    with open("s3.json", "w") as file:
        json.dump({"identities": identities}, file)

    # A new master waits 15 seconds before it creates a second volume.
    os.environ["WEED_MASTER_VOLUME_GROWTH_COPY_1"] = "1"
    parts = ("master", "volume", "filer", "s3")
    ports = {f"{part}.port{suffix}": free_port() for part in parts for suffix in ("", ".grpc")}
    start(WEED, "-logtostderr", "server", "-dir=.", f"-ip={HOST}", f"-ip.bind={HOST}", "-s3",
          f"-s3.ip.bind={HOST}", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.peers=none",
          "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50",
          "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock",
          *(f"-{name}={port}" for name, port in ports.items()))

    # The paths of these sockets cannot be configured.
    for part in parts:
        path = pathlib.Path(f"/tmp/seaweedfs-{part}-grpc-{ports[part + '.port.grpc']}.sock")
        atexit.register(path.unlink, missing_ok=True)
    return ports["s3.port"]


def request(method, path, body=None, headers={}):
    with contextlib.closing(http.client.HTTPConnection(HOST, s3_port, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.getheaders(), response.read()


class Proxy(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    # Pairs of a fault and a pattern for the request that it hits once.
    faults = []
    requests = []
    ignores_conditions = False
    is_down = False

    def forward(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        line = f"{self.command} {self.path}"
        self.requests.append(line)
        hit = next((entry for entry in self.faults if re.match(entry[1], line)), None)
        fault = hit and self.faults.pop(self.faults.index(hit))[0]

        path = self.path
        headers = dict(self.headers)
        if self.ignores_conditions and "if-none-match" in headers:
            path, headers = urlsplit(path).path, {}
        if "list-type" in path and "nightly" in path:
            path = re.sub(r"X-Amz-[^&]*&?", "", path) + "max-keys=1"

        if fault == "busy" or self.is_down:
            text = f"<Error><Code>SlowDown</Code><Message>{self.path}</Message></Error>"
            status, headers, body = 503, [], text.encode()
        elif fault == "late error":
            status, headers, body = 200, [], b"<Error><Code>InternalError</Code></Error>"
        else:
            status, headers, body = request(self.command, path, body, headers)

        self.close_connection = fault in ("lost reply", "half a reply")
        if fault == "lost reply":
            return
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if fault == "half a reply" else body)

    do_GET = do_PUT = do_POST = do_DELETE = forward


def start_proxy():
    for name in ("proxy", "stranger"):
        subprocess.run(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "
                       f"-subj /CN={name} -addext subjectAltName=IP:{HOST} -out {name}.crt "
                       f"-addext basicConstraints=critical,CA:FALSE -keyout {name}.key".split(),
                       check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("proxy.crt", "proxy.key")

    proxy = http.server.ThreadingHTTPServer((HOST, 0), Proxy)
    proxy.socket = context.wrap_socket(proxy.socket, server_side=True)
    # A client hangs up when it needs only the start of an object.
    proxy.handle_error = lambda *_: None
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    return proxy.server_port


def test_refusals(source):
    def refusal(url="s3://bucket/refused", **variables):
        return tool("backup", source.address, url, fails=True, AWS_MAX_ATTEMPTS="1", **variables)

    assert "SignatureDoesNotMatch" in refusal(AWS_PROFILE="wrong")
    assert "NoSuchBucket" in refusal("s3://missing/refused")
    assert "certificate" in refusal(AWS_CA_BUNDLE="stranger.crt")

    Proxy.faults = [("busy", "GET")]
    assert "SlowDown" in refusal(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET,
                                 AWS_SESSION_TOKEN=TOKEN)
    assert parse_qs(Proxy.requests[-1])["X-Amz-Security-Token"] == [TOKEN]

    Proxy.ignores_conditions = True
    assert "If-None-Match" in tool("archive", source.address, "s3://bucket/refused", fails=True)
    Proxy.ignores_conditions = False


def test_backups(source, target):
    series = "s3://bucket/a b+ü/nightly"
    for _ in range(2):
        tool("backup", source.address, series, "--cluster-keep", "2")

    source.call("SETRANGE large 8500000 end")
    Proxy.faults = [("lost reply", "PUT .*manifest.new"), ("busy", "PUT .*partNumber=2"),
                    ("late error", "POST .*uploadId"), ("lost reply", "POST .*uploadId")]
    tool("backup", source.address, series, "--cluster-keep", "2")
    _, newest = re.findall("Backup (.*)", tool("list", series))
    assert any("continuation-token" in line for line in Proxy.requests)
    assert "not empty" in tool("backup", source.address, newest, fails=True)

    Proxy.faults += [("half a reply", "GET .*rdb")]
    tool("restore", target.address, newest)
    assert target.call("GETRANGE large 8500000 -1") == "end"
    assert not Proxy.faults, Proxy.faults
    for node in (source, target):
        node.call("FLUSHALL")


def test_archive(source, target):
    url = "s3://bucket/archive"
    command = ["./redis-cli", "--cluster", "archive", source.address, url]
    Proxy.faults = [("lost reply", "PUT .*chunk")]
    first = start(*command)
    wait_until(lambda: "archive_last_time:0" not in source.call("INFO"), "the snapshot")

    second = start(*command)
    def one_is_fenced():
        source.call("INCR counter")
        return 1 in (first.process.poll(), second.process.poll())
    wait_until(one_is_fenced, "the fence")
    (survivor,) = [archiver for archiver in (first, second) if archiver.is_running()]

    Proxy.is_down = True
    Proxy.requests.clear()
    count = source.call("INCR counter")
    wait_until(lambda: Proxy.requests, "a failed request")
    survivor.kill()
    Proxy.is_down = False

    last = start(*command, "--cluster-generation", 1, "--cluster-keep", 1)
    wait_until(lambda: "Deleted" in last.output(), "a deletion")
    assert last.stop() == 0
    assert "Generation 1\n" not in tool("list", url)
    tool("restore", target.address, url)
    assert target.call("GET counter") == count


os.chdir(sys.argv[3])
os.symlink(SERVER, "redis-cli")
signal.signal(signal.SIGTERM, lambda *_: sys.exit("Terminated"))
for name in list(os.environ):
    if name.startswith("AWS_") or name.lower().endswith("_proxy"):
        del os.environ[name]

try:
    s3_port = start_seaweedfs()
    with open("credentials", "w") as file:
        for profile, secret in (("wrong", "wrong"), ("default", SECRET)):
            file.write(f"[{profile}]\naws_access_key_id = {KEY}\naws_secret_access_key = {secret}\n")
    os.environ.update(AWS_ENDPOINT_URL=f"https://{HOST}:{start_proxy()}", AWS_CA_BUNDLE="proxy.crt",
                      AWS_SHARED_CREDENTIALS_FILE="credentials")

    nodes = Node(), Node()
    wait_until(lambda: request("PUT", "/bucket")[0] in (200, 409), "the bucket")
    wait_until(lambda: request("PUT", "/bucket/ready", b"1")[0] == 200, "a volume")
    test_refusals(nodes[0])
    test_backups(*nodes)
    test_archive(*nodes)
    print("passed")
finally:
    for process in processes:
        process.kill()
