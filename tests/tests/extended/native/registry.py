"""Builds container images from this machine's programs, and serves them with docker-registry on loopback.

`registry.py DIR PORT [indexes]` writes the images of images.rs into DIR, and becomes a registry that needs a login.
"""

import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import time
from contextlib import contextmanager
from pathlib import Path

OWN, OTHER = ("amd64", "arm64") if platform.machine() == "x86_64" else ("arm64", "amd64")
MEDIA_TYPE = "application/vnd.oci.image."
# The user ana, with the password hunter2-registry.
LOGIN = "ana:$2b$04$nLMurwpEuFkaIqORnYI4se6jX1PwdejeqxmEfbZndfVqBuXQDgUPq"
START_SECONDS_MAX = 30


def layer(files):
    """Returns a tar file. Each value is a file's content, or the mode of a directory."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            if isinstance(content, int):
                entry.type, entry.mode = tarfile.DIRTYPE, content
                tar.addfile(entry)
            else:
                entry.size, entry.mode = len(content), 0o755
                tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def programs(*names):
    """Returns the files of some of this machine's programs, and of their libraries."""
    paths = {f"bin/{name}": shutil.which(name, path=os.defpath) for name in names}
    listing = subprocess.run(["ldd", *paths.values()], capture_output=True, text=True, check=True).stdout
    paths |= {library[1:]: library for library in re.findall(r"\s(/\S+) \(", listing)}
    return {name: Path(path).read_bytes() for name, path in paths.items()}


def digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


class Registry:
    """The storage of docker-registry. Writing it directly needs no client, and lets a test damage it."""

    def __init__(self, folder, port):
        self.folder = Path(folder).resolve()
        self.port = port
        self.address = f"127.0.0.1:{port}"

    def blob_path(self, name):
        digits = name.removeprefix("sha256:")
        return self.folder / f"docker/registry/v2/blobs/sha256/{digits[:2]}/{digits}/data"

    def add_image(self, repository, layers, architecture=OWN, **config):
        """Tags the image as `latest`, and returns its descriptor."""
        target = {"os": "linux", "architecture": architecture}
        rootfs = {"type": "layers", "diff_ids": [*map(digest, layers)]}
        configuration = json.dumps({**target, "config": config, "rootfs": rootfs}).encode()
        packed = [gzip.compress(content, 1, mtime=0) for content in layers]
        manifest = {
            "config": self._add_blob(repository, "config.v1+json", configuration),
            "layers": [self._add_blob(repository, "layer.v1.tar+gzip", content) for content in packed],
        }
        self.last_layer = self.blob_path(digest(packed[-1]))
        return self.add_manifest(repository, "manifest.v1+json", manifest) | {"platform": target}

    def add_manifest(self, repository, kind, fields):
        content = json.dumps({"schemaVersion": 2, "mediaType": MEDIA_TYPE + kind, **fields}).encode()
        descriptor = self._add_blob(repository, kind, content)
        for place in (f"revisions/{descriptor['digest'].replace(':', '/')}", "tags/latest/current"):
            self._link(f"{repository}/_manifests/{place}", descriptor["digest"])
        return descriptor

    def _add_blob(self, repository, kind, content):
        name = digest(content)
        self.blob_path(name).parent.mkdir(parents=True, exist_ok=True)
        self.blob_path(name).write_bytes(content)
        self._link(f"{repository}/_layers/{name.replace(':', '/')}", name)
        return {"mediaType": MEDIA_TYPE + kind, "digest": name, "size": len(content)}

    def _link(self, place, name):
        folder = self.folder / "docker/registry/v2/repositories" / place
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "link").write_text(name)

    def command(self, **settings):
        self.folder.mkdir(parents=True, exist_ok=True)
        storage = {"filesystem": {"rootdirectory": str(self.folder)}}
        log = {"level": "info", "accesslog": {"disabled": True}}
        settings |= {"version": "0.1", "storage": storage, "log": log, "http": {"addr": self.address}}
        (self.folder / "config.yml").write_text(json.dumps(settings))
        # The registry would take skopeo's variable for one of its own settings.
        return ["env", "-u", "REGISTRY_AUTH_FILE", "docker-registry", "serve", str(self.folder / "config.yml")]

    @contextmanager
    def serving(self):
        with subprocess.Popen(self.command(), stderr=subprocess.DEVNULL) as server:
            try:
                deadline = time.monotonic() + START_SECONDS_MAX
                while not self._is_listening():
                    assert time.monotonic() < deadline, "docker-registry did not start"
                    time.sleep(0.05)
                yield self
            finally:
                server.kill()

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


def add_indexes(registry: Registry, base: bytes) -> None:
    """Adds indexes that have a build for the newest processors, or that state no platform."""

    def build(repository: str, name: str) -> dict:
        descriptor = registry.add_image(repository, [base, layer({"name": name.encode()})])
        if name == "tuned":
            descriptor["platform"]["variant"] = "v4" if OWN == "amd64" else "v9"
        if name == "unstated":
            del descriptor["platform"]
        return descriptor

    for repository, names in {"levels": ["tuned", "plain"], "tuned": ["tuned"], "unstated": ["unstated"]}.items():
        registry.add_manifest(repository, "index.v1+json", {"manifests": [build(repository, name) for name in names]})


def main():
    registry = Registry(sys.argv[1], int(sys.argv[2]))
    closed = {"closed/file": b"", "closed": 0}
    base = layer(programs("sh", "cat", "id") | closed | {"ballast": os.urandom(4 << 20), "old": b""})
    first = [base, layer({"name": b"first\n", ".wh.old": b""})]
    builds = [
        registry.add_image("first", [layer({"name": b"other\n"})], OTHER),
        registry.add_image("first", first, Env=["PATH=/bin", "COLOUR=red", "SIZE=big", "HOME=/root"]),
    ]
    registry.add_manifest("first", "index.v1+json", {"manifests": builds})
    registry.add_image("second", [base, layer({"name": b"second\n"})])
    entrypoint = layer({"app/start": b'#!/bin/sh\necho "started $*"'})
    registry.add_image("tool", [base, entrypoint], Entrypoint=["./start", "with"], WorkingDir="/app")
    registry.add_image("foreign", [layer({"name": b"other\n"})], OTHER)
    registry.add_image("bomb", [layer({"zeros": bytes(65 << 20)})])
    registry.add_image("hostile", [layer({"../escaped": b""})])
    registry.add_image("cut", [base, layer({"cut": os.urandom(1 << 16)})])
    os.truncate(registry.last_layer, 1 << 15)
    registry.add_image("forged", [base, layer({"name": b"honest\n"})])
    registry.last_layer.write_bytes(gzip.compress(layer({"name": b"forged\n"}), 1))

    if sys.argv[3:] == ["indexes"]:
        add_indexes(registry, base)

    (registry.folder / "logins").write_text(LOGIN)
    command = registry.command(auth={"htpasswd": {"realm": "lab", "path": str(registry.folder / "logins")}})
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
