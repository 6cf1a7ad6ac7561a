# The names in the workflow's directory, for which a host creates placeholders (_host.py).

import os
from collections import deque
from collections.abc import Container
from contextlib import suppress
from itertools import islice
from typing import Any

# Every job pays for each entry. A directory that does not fit is unreadable on the host.
ENTRIES_MAX = 20_000
SKIPPED_PREFIXES = (".snakemake", ".mesh30k-", "__pycache__")
ENVIRONMENT_MARKERS = {"pyvenv.cfg", "conda-meta"}


def list_workflow(excluded: Container[str]) -> list[list[Any]]:
    """Returns the path, kind, size and modification time of each entry, breadth first in the file system's order."""
    listing: list[list[Any]] = []
    queue = deque([[".", "unlisted"]])
    while queue:
        directory = queue.popleft()
        room = ENTRIES_MAX - len(listing)
        try:
            with os.scandir(directory[0]) as scan:
                entries = list(islice(scan, room + 1))
        except OSError:
            continue
        if len(entries) > room or (listing and any(entry.name in ENVIRONMENT_MARKERS for entry in entries)):
            continue
        directory[1] = "directory"
        for entry in entries:
            path = os.path.normpath(entry.path)
            if path in excluded or entry.name.startswith(SKIPPED_PREFIXES):
                continue
            # Other jobs remove files meanwhile.
            with suppress(OSError):
                status = entry.stat()
                listing.append([path, "unlisted" if entry.is_dir() else "file", status.st_size, status.st_mtime_ns])
                if entry.is_dir() and not entry.name.startswith("."):
                    queue.append(listing[-1])
    return listing
