# The program that runs one Snakemake job on a host. Stdin has its command and its declared files, as JSON.
#
# The job's directory is the workflow's. Only `out/` returns, but the workflow may use that name, so this program puts
# the results there at the end. An output archive holds only regular files, so links are followed, and the directories
# are listed in a file.
#
# The files that the job has not declared return in a directory of their own, because the host chooses their names.

import json
import locale
import os
import shutil
import subprocess
import sys
from pathlib import Path

# This has the plugin's code and the workflow's `out` at the start, and the results at the end.
CODE_DIR = ".mesh30k-job"
# What an output archive calls the job's home directory.
HOME_DIR = "job-home"


def collect(source: Path, target: Path, directories: list[str]) -> None:
    """`target` is the path of `source` for the requester."""
    if source.exists() and not os.access(source, os.R_OK):
        sys.exit(f"the output {source} is unreadable")
    if source.is_dir():
        directories.append(target.as_posix())
        for child in source.iterdir():
            collect(child, target / child.name, directories)
        return
    target = Path(CODE_DIR, "files", target)
    if source.is_file() and not target.exists():
        # This ends the job if the output is a link to a placeholder.
        with source.open("rb") as file:
            file.read(1)
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(source.resolve(), target)
        except OSError:
            shutil.copy(source, target)


def files_in_home() -> list[Path]:
    """Tools keep their settings and caches in the hidden entries."""
    found: list[Path] = []
    for top in Path.home().glob("[!.]*"):
        if top.is_dir() and not top.is_symlink():
            found += (Path(parent, name) for parent, _, files in os.walk(top) for name in files)
        elif top.is_file():
            found.append(top)
    return found


def undeclared_files(ignored: list[str]) -> set[tuple[str, int, int]]:
    versions = set()
    skipped = {f"./{name}" for name in (".snakemake", *ignored)}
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

    os.environ.update(job["locale"])
    try:
        locale.setlocale(locale.LC_ALL, "")
    except locale.Error:
        sys.exit("this host lacks your locale, so text would sort differently; install it there, or set LC_ALL=C.UTF-8")

    ignored = job["logs"] + job["outputs"] + job["unlisted"]
    before = undeclared_files(ignored)
    search_path = [str(own / "packages"), os.environ.get("PYTHONPATH")]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, search_path))
    os.environ["MESH30K_CHECKED"] = str(own / "checked.py")
    code = subprocess.call(job["command"], shell=True, stdin=subprocess.DEVNULL)
    undeclared = {Path(name): Path(name) for name, *_ in undeclared_files(ignored) - before}
    undeclared.update((Path(HOME_DIR, file.relative_to(Path.home())), file) for file in files_in_home())

    os.mkdir(CODE_DIR)
    if (own / "trace.jsonl").exists():
        shutil.copy(own / "trace.jsonl", CODE_DIR)
    directories: list[str] = []
    for path in job["logs"] + (job["outputs"] if code == 0 else []):
        collect(Path(path), Path(path), directories)
    for name, file in undeclared.items() if code == 0 else ():
        # A link has no content of its own.
        if not file.is_symlink():
            collect(file, job["undeclared"] / name, directories)
    Path(CODE_DIR, "directories.json").write_text(json.dumps(directories))
    if os.path.lexists("out"):
        os.rename("out", f"{CODE_DIR}-out")
    os.rename(CODE_DIR, "out")
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
