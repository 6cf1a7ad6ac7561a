# The program that runs one Snakemake job on a host. Stdin has its command and its declared files, as JSON.
#
# The workflow has a directory of its own, because it may use the name `out`. An output archive holds only regular
# files, so links are followed, and the directories are listed in a file.

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path


def collect(path: Path, directories: list[str]) -> None:
    source = "workflow" / path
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


def main() -> int:
    job = json.load(sys.stdin)
    search_path = [os.path.abspath("code/packages"), os.environ.get("PYTHONPATH")]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, search_path))
    code = subprocess.call(job["command"], shell=True, cwd="workflow", stdin=subprocess.DEVNULL)
    directories: list[str] = []
    for path in job["logs"] + (job["outputs"] if code == 0 else []):
        collect(Path(path), directories)
    Path("out/directories.json").write_text(json.dumps(directories))
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
