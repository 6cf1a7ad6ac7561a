# Atomic writes of a job's declared files. Whatever else a host returns is ignored.

import json
import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

from mesh30k._output import Output, check_path


def store_result(root: Path, outputs: list[str], logs: list[str], output: Output) -> None:
    """Stores the logs below `root`. Then stores the outputs, or raises the job's failure."""
    failure = output.failure("the rule's mem_mb", "the rule's runtime")
    declared = {Path(path) for path in (logs if failure else logs + outputs)}
    outermost = [path for path in declared if declared.isdisjoint(path.parents)]
    with ExitStack() as cleanup:
        staged = {}
        for path in outermost:
            parent = (root / path).parent
            parent.mkdir(parents=True, exist_ok=True)
            staging = cleanup.enter_context(tempfile.TemporaryDirectory(prefix=".mesh30k-", dir=parent))
            staged[path] = Path(staging, "new")
        unpack(output, staged)
        for path, new in staged.items():
            # Snakemake itself reports a missing output, and knows which temporary files a group has deleted.
            if new.exists():
                replace(new, root / path)
    if failure:
        raise failure


def unpack(output: Output, staged: dict[Path, Path]) -> None:
    def destination(name: str) -> Path | None:
        path = Path(check_path(name))
        declared = next((prefix for prefix in (path, *path.parents) if prefix in staged), None)
        return None if declared is None else staged[declared] / path.relative_to(declared)

    # A job that was killed has no list.
    listing = output.files.get("directories.json")
    # A job in a container writes none either, but the archive names its empty directories.
    empty = [name.removeprefix("files/") for name in output.directories if name.startswith("files/")]
    for name in json.loads(listing.read()) if listing else empty:
        if target := destination(name):
            target.mkdir(parents=True, exist_ok=True)
    for name, section in output.files.items():
        if name.startswith("files/") and (target := destination(name.removeprefix("files/"))):
            mode = 0o777 if name in output.executables else 0o666
            target.parent.mkdir(parents=True, exist_ok=True)
            with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.writelines(section.chunks())
                file.flush()
                os.fsync(file.fileno())


def replace(new: Path, target: Path) -> None:
    # A rename cannot replace a directory that has entries.
    if new.is_dir() and target.is_dir():
        target.rename(new.with_name("old"))
    new.replace(target)
