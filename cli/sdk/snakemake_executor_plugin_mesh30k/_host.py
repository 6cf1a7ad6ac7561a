# The program that runs one Snakemake job on a host. Stdin has its command and its declared files, as JSON.
#
# The job's directory is the workflow's. Only `out/` returns, but the workflow may use that name, so this program puts
# the results there at the end. An output archive holds only regular files, so links are followed, and the directories
# are listed in a file.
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

# This has the plugin's code and the workflow's `out` at the start, and the results at the end.
CODE_DIR = ".mesh30k-job"


def collect(source: Path, directories: list[str]) -> None:
    if source.exists() and not os.access(source, os.R_OK):
        sys.exit(f"the output {source} is unreadable, or is a link to a file that is not an input")
    if source.is_dir():
        directories.append(source.as_posix())
        for child in source.iterdir():
            collect(child, directories)
        return
    target = Path(CODE_DIR, "files", source)
    if source.is_file() and not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(source.resolve(), target)
        except OSError:
            shutil.copy(source, target)


def add_placeholders(listing: list[Any], declared: list[str]) -> None:
    needed = {parent for name in declared for parent in Path(name).parents}
    for name, kind, size, modified_ns in listing:
        path = Path(name)
        if kind != "file":
            path.mkdir(0 if kind == "unlisted" and path not in needed else 0o777, exist_ok=True)
            continue
        if not path.exists():
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0), "wb") as file:
                file.truncate(size)
            os.utime(path, ns=(modified_ns, modified_ns))


def undeclared_files(declared: list[str]) -> set[tuple[str, int, int]]:
    versions = set()
    skipped = {f"./{name}" for name in (".snakemake", *declared)}
    for parent, directories, files in os.walk("."):
        directories[:] = (name for name in directories if name != "__pycache__" and f"{parent}/{name}" not in skipped)
        for path in {f"{parent}/{name}" for name in files} - skipped:
            status = os.lstat(path)
            versions.add((path.removeprefix("./"), status.st_size, status.st_mtime_ns))
    return versions


def main() -> int:
    job = json.load(sys.stdin)
    os.rmdir("out")
    if os.path.exists(f"{CODE_DIR}/out"):
        os.rename(f"{CODE_DIR}/out", "out")
    own = Path(shutil.move(CODE_DIR, os.environ["TMPDIR"]))
    (own / "request.json").write_text(json.dumps({**job, "directory": os.getcwd()}))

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
    search_path = [str(own / "packages"), os.environ.get("PYTHONPATH")]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, search_path))
    os.environ["MESH30K_CHECKED"] = str(own / "checked.py")
    code = subprocess.call(job["command"], shell=True, stdin=subprocess.DEVNULL)
    for name in sorted({name for name, *_ in before ^ undeclared_files(declared)}):
        warnings.append(f"its change to {name} is lost; declare it as an output")

    os.mkdir(CODE_DIR)
    Path(CODE_DIR, "warnings.json").write_text(json.dumps(warnings))
    if (own / "trace.jsonl").exists():
        shutil.copy(own / "trace.jsonl", CODE_DIR)
    directories: list[str] = []
    for path in job["logs"] + (job["outputs"] if code == 0 else []):
        collect(Path(path), directories)
    Path(CODE_DIR, "directories.json").write_text(json.dumps(directories))
    if os.path.lexists("out"):
        os.rename("out", f"{CODE_DIR}-out")
    os.rename(CODE_DIR, "out")
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
