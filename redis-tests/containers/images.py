"""Makes images as tar files in the format of `docker save`, without Docker or a registry."""

import hashlib
import io
import json
import os
import pathlib
import platform
import re
import shlex
import shutil
import sys
import sysconfig
import tarfile

from processes import DOCKER_FILES, HERE, require, run

SERVER = "redis-rust:latest"
NEXT_SERVER = "redis-rust:next"
APPLICATION = "redis-rust-application:1"
S3 = "redis-rust-s3:1"
# The first process of each pod.
PAUSE = "redis-rust-pause:1"
PYTHON = pathlib.Path(sys.executable).resolve()
APPLICATION_COMMAND = [str(PYTHON), "/application/application.py"]


def add_entry(archive, name, data=b"", **attributes):
    entry = tarfile.TarInfo(name)
    for attribute, value in {"size": len(data), "mode": 0o755, **attributes}.items():
        setattr(entry, attribute, value)
    archive.addfile(entry, io.BytesIO(data))


class Image:
    """An image with one layer, whose files every user may read and run."""

    def __init__(self):
        self.entries = {}

    def add(self, path, **attributes):
        path = pathlib.Path(path).relative_to("/")
        for parent in path.parents[:-1]:
            self.entries.setdefault(parent, {"type": tarfile.DIRTYPE})
        self.entries[path] = attributes

    def add_with_libraries(self, *programs):
        """Returns the variable with which the programs find their libraries."""
        found = re.findall(r"(/\S+) \(0x", run("ldd", *programs))
        libraries = {pathlib.Path(os.path.normpath(path)) for path in found}
        for path in [*programs, *libraries]:
            self.add(path, data=pathlib.Path(path).read_bytes())
        return "LD_LIBRARY_PATH=" + ":".join({str(path.parent) for path in libraries})

    def save(self, folder, tag, settings):
        layer = io.BytesIO()
        with tarfile.open(fileobj=layer, mode="w") as archive:
            for path in sorted(self.entries):
                add_entry(archive, str(path), **self.entries[path])
        digest = "sha256:" + hashlib.sha256(layer.getvalue()).hexdigest()
        config = {"architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
                  "os": "linux", "config": settings,
                  "rootfs": {"type": "layers", "diff_ids": [digest]}}
        manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
        with tarfile.open(folder / f"{tag.replace(':', '-')}.tar", "w") as archive:
            add_entry(archive, "layer.tar", layer.getvalue())
            add_entry(archive, "config.json", json.dumps(config).encode())
            add_entry(archive, "manifest.json", json.dumps(manifest).encode())


def settings_of(dockerfile):
    """The settings that `docker build` takes from the last stage."""
    settings = {"Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]}
    for instruction, rest in re.findall(r"\n([A-Z]+) (.*)", dockerfile.split("\nFROM ")[-1]):
        match instruction:
            case "ENV":
                settings["Env"] += shlex.split(rest)
            case "VOLUME":
                settings["Volumes"] = {rest: {}}
            case "WORKDIR":
                settings["WorkingDir"] = rest
            case "EXPOSE":
                settings["ExposedPorts"] = {f"{port}/tcp": {} for port in rest.split()}
            case "ENTRYPOINT" | "CMD":
                settings[instruction.title()] = json.loads(rest)
            case _:
                require(instruction in ("ARG", "COPY", "LABEL"), f"images.py lacks {instruction}")
    return settings


def make_servers(folder, program):
    require("=>" not in run("ldd", program, check=False), f"{program} is not static")
    dockerfile = (DOCKER_FILES / "Dockerfile").read_text().replace("\\\n", "")
    image, settings = Image(), settings_of(dockerfile)
    image.add("/usr/local/bin/redis-rust", data=program.read_bytes())
    for name in re.search(r"for name in ([^;]*);", dockerfile)[1].split():
        image.add(f"/usr/local/bin/{name}", type=tarfile.SYMTYPE, linkname="redis-rust")
    user, group = re.search(r"--chown=(\d+):(\d+)", dockerfile).groups()
    image.add(settings["WorkingDir"], type=tarfile.DIRTYPE, uid=int(user), gid=int(group))
    image.save(folder, SERVER, settings)
    image.save(folder, NEXT_SERVER, {**settings, "Labels": {"version": "next"}})


def make_application(folder):
    """The image has the Python that runs this test, at the same paths."""
    image, library = Image(), pathlib.Path(sysconfig.get_path("stdlib"))
    variable = image.add_with_libraries(PYTHON, *library.glob("lib-dynload/*.so"))
    for path in library.rglob("*.py"):
        if path.relative_to(library).parts[0] not in ("site-packages", "test"):
            image.add(path, data=path.read_bytes())
    packages = folder / "application"
    run(sys.executable, "-m", "pip", "install", "--no-compile", "--target", packages,
        "--constraint", HERE.parent / "programs/redis_py.txt", "redis")
    shutil.copy(HERE / "application.py", packages)
    for path in packages.rglob("*"):
        if path.is_file():
            image.add("/" / path.relative_to(folder), data=path.read_bytes())
    idle = [str(PYTHON), "-c", "import signal; signal.pause()"]
    image.save(folder, APPLICATION, {"Env": [variable], "User": "1000", "Cmd": idle})


def make_pause(folder):
    image, sleep = Image(), shutil.which("sleep")
    variable = image.add_with_libraries(sleep)
    image.save(folder, PAUSE, {"Env": [variable], "Cmd": [sleep, "infinity"]})


def make_s3(folder, weed):
    image = Image()
    image.add("/weed", data=weed.read_bytes())
    # It needs no library, so ldd lists nothing, but it does need the dynamic loader.
    image.add_with_libraries(shutil.which("sleep"))
    image.add("/tmp", type=tarfile.DIRTYPE)
    command = """/weed -logtostderr server -dir=/tmp -ip=127.0.0.1 -s3 -s3.ip.bind=0.0.0.0
        -master.peers=none -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=50
        -volume.minFreeSpace=0"""
    image.save(folder, S3, {"Env": ["WEED_MASTER_VOLUME_GROWTH_COPY_1=1"], "Cmd": command.split()})


def make(folder, program):
    folder.mkdir()
    make_servers(folder, program)
    make_application(folder)
    make_pause(folder)
