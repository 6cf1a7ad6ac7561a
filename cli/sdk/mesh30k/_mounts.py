# Uploads of local files as directory trees (node/types/src/blob.rs).

from __future__ import annotations

import os
import stat
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Union

from ._client import Client, Json
from ._output import check_path

TREE_MAGIC = b"mesh30k tree v1\n"
# The variants of `TreeEntry`.
FILE = b"\0"
DIRECTORY = b"\1"
EXECUTABLE = b"\2"
PLACEHOLDER = b"\4"
UNLISTED = b"\5"
# For each part.
PLACEHOLDERS_MAX = 12_000


@dataclass(frozen=True)
class Placeholder:
    """Stands for a file that is not sent, or without `size`, for a directory. A job that reads it fails."""

    size: int | None


Entry = Union[Path, bytes, Placeholder]


class Uploader:
    """Uploads each version of a file once, unless the node has evicted it."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._blobs: dict[tuple[int, ...], Json] = {}

    def mount(self, path: str, entries: Mapping[str, Entry]) -> Json:
        """Returns a mount at `path`. A directory in `entries` stands only for itself; see `NamedPath`."""
        tree = [TREE_MAGIC, struct.pack("<I", len(entries))]
        for name in sorted(entries):
            encoded = check_path(name).encode()
            tree += [struct.pack("<I", len(encoded)), encoded, self._entry(entries[name])]
        return {"path": path, "tree": self._client.upload(b"".join(tree))}

    def _entry(self, source: Entry) -> bytes:
        if isinstance(source, Placeholder):
            return UNLISTED if source.size is None else PLACEHOLDER + struct.pack("<Q?", source.size, False)
        if isinstance(source, bytes):
            return FILE + encode_blob(self._client.upload(source))
        status = source.stat()
        if stat.S_ISDIR(status.st_mode):
            return DIRECTORY
        if not stat.S_ISREG(status.st_mode):
            raise ValueError(f"cannot send {source}: it is neither a file nor a directory")
        version = file_version(status)
        blob = self._blobs.get(version)
        if blob is None or self._client.post("/v1/blob-uploads", {"blobs": [blob]})["blobs"]:
            with source.open("rb") as content:
                blob = self._client.upload(content)
            self._blobs[version] = blob
        return (EXECUTABLE if status.st_mode & stat.S_IXUSR else FILE) + encode_blob(blob)


def working_dir(path: str) -> str | None:
    """Returns `path` if a job can ask for it as its working directory."""
    return path if path != "/" and "\\" not in path and path.isprintable() else None


def file_version(status: os.stat_result) -> tuple[int, ...]:
    return (status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns)


def encode_blob(blob: Json) -> bytes:
    return bytes.fromhex(blob["hash"]) + struct.pack("<Q", blob["size"])
