# The program that runs one Snakemake job on a host. Stdin has its command and its declared files, as JSON.
#
# The workflow has a directory of its own, because it may use the name `out`. An output archive holds only regular
# files, so links are followed, and the directories are listed in a file.
#
# Each file of the requester that was not sent gets an unreadable placeholder. So a glob finds the same names as on the
# requester's machine, and a job that reads an undeclared input fails.

import json
import locale
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any


def collect(path: Path, directories: list[str]) -> None:
    source = "workflow" / path
    if source.exists() and not os.access(source, os.R_OK):
        sys.exit(f"the output {path} is unreadable, or is a link to a file that is not an input")
    if source.is_dir():
        directories.append(path.as_posix())
        for child in source.iterdir():
            collect(path / child.name, directories)
        return
    target = "out/files" / path
    if source.is_file() and not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(source.resolve(), target)
        except OSError:
            shutil.copy(source, target)


def add_placeholders(listing: list[Any], declared: list[str]) -> None:
    needed = {parent for name in declared for parent in Path("workflow", name).parents}
    for name, kind, size, modified_ns in listing:
        path = Path("workflow", name)
        if kind != "file":
            path.mkdir(0 if kind == "unlisted" and path not in needed else 0o777, exist_ok=True)
            continue
        if not path.exists():
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0), "wb") as file:
                file.truncate(size)
            os.utime(path, ns=(modified_ns, modified_ns))


def undeclared_files(declared: list[str]) -> set[tuple[str, int, int]]:
    versions = set()
    skipped = {os.path.join("workflow", name) for name in (".snakemake", *declared)}
    for parent, directories, files in os.walk("workflow"):
        directories[:] = (name for name in directories if name != "__pycache__" and f"{parent}/{name}" not in skipped)
        for path in {f"{parent}/{name}" for name in files} - skipped:
            status = os.lstat(path)
            versions.add((path.removeprefix("workflow/"), status.st_size, status.st_mtime_ns))
    return versions


def main() -> int:
    job = json.load(sys.stdin)
    Path("request.json").write_text(json.dumps(job))
    warnings = []
    for variable, value in job["locale"].items():
        try:
            locale.setlocale(locale.LC_COLLATE, value)
            os.environ[variable] = value
        except locale.Error:
            warnings.append(f"the locale {value} is not installed there, so text may sort differently")
    declared = job["logs"] + job["outputs"]
    add_placeholders(job["listing"], declared)
    before = undeclared_files(declared)
    search_path = [os.path.abspath("code/packages"), os.environ.get("PYTHONPATH")]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, search_path))
    code = subprocess.call(job["command"], shell=True, cwd="workflow", stdin=subprocess.DEVNULL)
    for name in sorted({name for name, *_ in before ^ undeclared_files(declared)}):
        warnings.append(f"its change to {name} is lost; declare it as an output")
    Path("out/warnings.json").write_text(json.dumps(warnings))
    directories: list[str] = []
    for path in job["logs"] + (job["outputs"] if code == 0 else []):
        collect(Path(path), directories)
    Path("out/directories.json").write_text(json.dumps(directories))
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
