# The command line, which has the user's registry logins, and is the only program that writes a host's files.

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from mesh30k._client import Json
from mesh30k._output import Output


def find_command() -> str:
    command = shutil.which(os.environ.get("MESH30K") or "mesh30k")
    if command is None:
        raise ValueError("the plugin needs the command mesh30k; add it to your PATH, or set MESH30K to its path")
    return os.path.abspath(command)


def run_task_command(verb: str, *args: str, **options: Any) -> Json:
    done = subprocess.run([find_command(), "task", verb, "--json", *args], capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise ValueError(done.stderr.strip() or done.stdout.strip())
    answer: Json = json.loads(done.stdout)
    return answer


def unpack(root: Path, paths: list[str], output: Output, keeps_names: bool) -> Json:
    """Saves these declared paths below `root`. Returns `warnings` and `has_renamed_files`."""
    descriptor = output.archive.fileno()
    output.archive.flush()
    # The command shares the file's position, which Python's buffer relies on.
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    os.lseek(descriptor, 0, os.SEEK_SET)
    try:
        options = ["--keep-names"] if keeps_names else []
        return run_task_command("unpack", *options, "--", output.task[:8], *paths, stdin=descriptor, cwd=root)
    finally:
        os.lseek(descriptor, position, os.SEEK_SET)
