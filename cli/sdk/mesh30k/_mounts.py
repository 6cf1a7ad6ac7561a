# Uploads of local files as directory trees (node/types/src/blob.rs).

from __future__ import annotations

import functools
import os
import stat
import re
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

# What stays at home, as in cli/src/cmd/task/input/tree/omissions.rs. A test there compares the lists.
SECRETS = """
    .env.* .env-* .env_* *.env .envrc .renviron .netrc .npmrc .pypirc .pgpass .my.cnf .s3cfg .boto .htpasswd .*_history
    .ssh .gnupg .aws .azure .kube .docker/config.json .config/gcloud .config/gh .dvc/config.local huggingface/token
    huggingface/stored_tokens
    .git/config .git/modules .git-credentials .hg/hgrc id_rsa id_dsa id_ecdsa id_ed25519 *.key *.p12 *.pfx *.jks *.kdbx
    .*token *.token token.json kaggle.json rclone.conf .cdsapirc *.tfstate client_secret*.json .vault*pass* .*api*key*
    credentials .credentials* credentials.json credentials.toml credentials.y*ml
    secrets .secret* secrets.json secrets.toml secrets.y*ml !*.example !*.sample !*.template !example.env
"""
CACHES = "__pycache__ .pytest_cache .mypy_cache .ruff_cache .ipynb_checkpoints .DS_Store .replaced"
TOOL_DIRS = ".git .hg .svn .jj .tox .nox .pixi .failed .stopped"
KEY_BYTES_MAX = 16 << 10
KEY_PATTERN = rb"-----BEGIN[A-Z0-9 ]* PRIVATE KEY[A-Z ]*-----(\r?\n[A-Za-z-]+: [ -~]*)*(\s|\\[nr])*[A-Za-z0-9+/]{40}"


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


def stays_at_home(path: Path) -> bool:
    """Returns whether `path` may be a secret, or is the state of a local tool."""
    if path.name in TOOL_DIRS.split() or (path / "pyvenv.cfg").exists() or (path / "conda-meta").exists():
        return True
    if path.name.startswith(".") and path.parent == Path.home().resolve():
        return True
    lower = Path(str(path).lower())
    matches = [pattern for pattern in SECRETS.split() if lower.match(pattern.lstrip("!"))]
    if matches and not matches[-1].startswith("!"):
        return True
    return path.is_file() and path.stat().st_size <= KEY_BYTES_MAX and re.search(KEY_PATTERN, path.read_bytes()) is not None


@functools.lru_cache(maxsize=10_000)
def warn_once(skipped: Path) -> None:
    log.warning("mesh30k skips %s, a possible secret or local state; to send it, name it in mounts=", skipped)


def walk(name: str, source: Path, *, includes_hidden: bool) -> Iterator[tuple[str, Path]]:
    """Yields `source` and everything below it, each with its path below `name`."""
    root = source.resolve(strict=True)

    def visit(name: str, path: Path, ancestors: tuple[Path, ...]) -> Iterator[tuple[str, Path]]:
        target = path.resolve(strict=True)
        if target in ancestors or not target.is_relative_to(root):
            raise ValueError(f"the symbolic link {path} leaves {source} or forms a loop; replace it with a copy")
        yield name, target
        for child in path.iterdir() if target.is_dir() else ():
            if not includes_hidden and child.name in CACHES.split():
                continue
            steps = {target / child.name, child.resolve(), *child.resolve().parents} - {target, *target.parents}
            if includes_hidden or not any(map(stays_at_home, steps)):
                yield from visit(f"{name}/{child.name}", child, (*ancestors, target))
            else:
                warn_once(child)

    return visit(name, source, ())
