# The command line is the only program that writes a host's files.

import os
from pathlib import Path

from mesh30k._client import Json
from mesh30k._environment import run_task_command
from mesh30k._output import Output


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
