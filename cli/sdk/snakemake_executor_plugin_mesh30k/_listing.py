# The names in the workflow's directory, for which a job gets placeholders.
#
# Unlike those of `mesh30k run`, they fill the whole limit and keep their order, because `glob_wildcards` finds the samples there.

import os
from collections import deque
from collections.abc import Collection, Container, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Any

from mesh30k._mounts import PLACEHOLDERS_MAX, Entry, Placeholder
from mesh30k._output import check_path

# Every job pays for each entry. A job cannot list a directory that does not fit.
UNDECLARED_MAX = 1_000
ENTRIES_MAX = PLACEHOLDERS_MAX - UNDECLARED_MAX
SKIPPED_PREFIXES = (".snakemake", ".mesh30k-", "__pycache__")
ENVIRONMENT_MARKERS = {"pyvenv.cfg", "conda-meta"}


def list_workflow(excluded: Container[str]) -> list[list[Any]]:
    """Returns the path, kind and size of each entry, breadth first in the file system's order."""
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
            with suppress(OSError, ValueError):
                check_path(path).encode()
                listing.append([path, "unlisted" if entry.is_dir() else "file", entry.stat().st_size])
                if entry.is_dir() and not entry.name.startswith("."):
                    queue.append(listing[-1])
    return listing


def placeholders(
    listing: list[list[Any]], undeclared: Mapping[str, int], sent: Collection[str], outputs: Collection[str]
) -> dict[str, Entry]:
    """Returns what a job finds in place of the entries that it does not get.

    `undeclared` has the sizes of the files that earlier jobs have written, but that are not in the directory.
    """
    needed = {str(parent) for name in (*sent, *outputs) for parent in PurePosixPath(name).parents}
    entries: dict[str, Entry] = {}
    for name, kind, size in listing:
        if kind == "directory":
            entries[name] = Path(".")
        elif name not in sent and name not in needed:
            entries[name] = Placeholder(size if kind == "file" else None)

    for name, size in undeclared.items():
        path = PurePosixPath(name)
        is_taken = os.path.lexists(name) or name in needed or any(path.is_relative_to(output) for output in outputs)
        if not is_taken and not any(os.path.isfile(parent) or str(parent) in undeclared for parent in path.parents):
            entries[name] = Placeholder(size)
    return entries
