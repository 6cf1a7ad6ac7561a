# Uploads of local files as directory trees (node/types/src/blob.rs).

from __future__ import annotations

import stat
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path

from ._client import Client, Json, log
from ._output import check_path

TREE_MAGIC = b"mesh30k tree v1\n"
# The variants of `TreeEntry`.
FILE = b"\0"
DIRECTORY = b"\1"
EXECUTABLE = b"\2"


class Uploader:
    """Uploads each version of a file once, unless the node has evicted it."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._blobs: dict[tuple[int, ...], Json] = {}

    def mount(self, path: str, entries: Mapping[str, Path | bytes]) -> Json:
        """Returns a mount at `path`. A directory in `entries` stands only for itself; see `walk`."""
        tree = [TREE_MAGIC, struct.pack("<I", len(entries))]
        for name in sorted(entries):
            encoded = check_path(name).encode()
            tree += [struct.pack("<I", len(encoded)), encoded, self._entry(entries[name])]
        return {"path": path, "tree": self._client.upload(b"".join(tree))}

    def _entry(self, source: Path | bytes) -> bytes:
        if isinstance(source, bytes):
            return FILE + encode_blob(self._client.upload(source))
        status = source.stat()
        if stat.S_ISDIR(status.st_mode):
            return DIRECTORY
        if not stat.S_ISREG(status.st_mode):
            raise ValueError(f"cannot send {source}: it is neither a file nor a directory")
        version = (status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns)
        blob = self._blobs.get(version)
        if blob is None or self._client.post("/v1/blob-uploads", {"blobs": [blob]})["blobs"]:
            with source.open("rb") as content:
                blob = self._client.upload(content)
            self._blobs[version] = blob
        return (EXECUTABLE if status.st_mode & stat.S_IXUSR else FILE) + encode_blob(blob)


def encode_blob(blob: Json) -> bytes:
    return bytes.fromhex(blob["hash"]) + struct.pack("<Q", blob["size"])


def walk(name: str, source: Path, *, includes_hidden: bool) -> Iterator[tuple[str, Path]]:
    """Yields `source` and everything below it, each with its path below `name`."""
    root = source.resolve(strict=True)

    def visit(name: str, path: Path, ancestors: tuple[Path, ...]) -> Iterator[tuple[str, Path]]:
        target = path.resolve(strict=True)
        if target in ancestors or not target.is_relative_to(root):
            raise ValueError(f"the symbolic link {path} leaves {source} or forms a loop; replace it with a copy")
        yield name, target
        for child in path.iterdir() if target.is_dir() else ():
            if includes_hidden or not child.name.startswith("."):
                yield from visit(f"{name}/{child.name}", child, (*ancestors, target))
            else:
                log.warning("mesh30k skips the hidden file %s; to send it, name it in mounts=", child)

    return visit(name, source, ())
