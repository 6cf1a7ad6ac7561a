# The files that may leave this machine. The command line decides that (`mesh30k task manifest`).

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from ._environment import run_task_command
from ._mounts import Placeholder, file_version

# No program misses what is omitted for these reasons, or the user has accepted that it does.
HARMLESS = ("cache", "declined", "tool")


def omissions(directory: Path, *, is_project: bool, named: Iterable[Path] = ()) -> dict[Path, str]:
    """Returns the topmost paths below `directory` that stay here, each with the reason. The paths are canonical.

    Of a project, only what git tracks and what the user has approved or `named` leaves. Another directory is named itself.
    """
    options = [*(["--project"] if is_project else []), *(f"--send={path}" for path in named)]
    answer = run_task_command("manifest", *options, "--", str(directory), stdin=subprocess.DEVNULL)
    return {Path(row["path"]): row["reason"] for row in answer["omitted"]}


def reason_to_stay(path: Path, omitted: Mapping[Path, str]) -> str | None:
    """A link stays if it or its target does. The target's reason comes first."""
    places = (path.resolve(), path.parent.resolve() / path.name)
    return next((omitted[step] for place in places for step in (place, *place.parents) if step in omitted), None)


class Changed(Exception):
    """The manifest has not judged this version of an entry."""


class NamedPath:
    """A file or a directory that the user has named. It asks for the manifest again only after a change."""

    def __init__(self, source: Path) -> None:
        self._source = source
        self._omitted: dict[Path, str] = {}
        self._judged: set[tuple[int, ...]] = set()

    def entries(self, name: str) -> dict[str, Path | Placeholder]:
        """Returns it and everything below it, each by its path below `name`."""
        root = self._source.resolve(strict=True)
        if not root.is_dir():
            return {name: root}

        try:
            return dict(self._visit(name, root, (), None))
        except Changed:
            self._judged = set()
        self._omitted = omissions(root, is_project=False)
        judged: set[tuple[int, ...]] = set()
        entries = dict(self._visit(name, root, (), judged))
        self._judged = judged
        return entries

    def _visit(
        self, name: str, path: Path, ancestors: tuple[Path, ...], judged: set[tuple[int, ...]] | None
    ) -> Iterator[tuple[str, Path | Placeholder]]:
        """Adds the versions to `judged` if the manifest is new, and otherwise checks them."""
        target = path.resolve(strict=True) if path.is_symlink() else path
        if target in ancestors or (ancestors and not target.is_relative_to(ancestors[0])):
            raise ValueError(f"the symbolic link {path} leaves {self._source} or forms a loop; replace it with a copy")
        version = file_version(target.stat())
        if judged is not None:
            judged.add(version)
        elif version not in self._judged:
            raise Changed

        yield name, target
        for child in target.iterdir() if target.is_dir() else ():
            reason = reason_to_stay(child, self._omitted) if child.is_symlink() else self._omitted.get(child)
            # An entry that a tree cannot hold is an error, or a link that becomes a copy.
            if reason in (None, "unsupported"):
                yield from self._visit(f"{name}/{child.name}", child, (*ancestors, target), judged)
            elif reason not in HARMLESS:
                # One file also stands for a directory, because the worker lists all of those.
                yield f"{name}/{child.name}", Placeholder(max(os.lstat(child).st_size, int(not child.is_file())))
