# The command line, which prepares a job's packages for every caller (`mesh30k task environment`).

from __future__ import annotations

import importlib.metadata
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Union

from ._client import Json, log
from ._state import is_below, is_own_file

#: A file as for `mesh30k run --environment`, a list of requirements, "none", or None for this interpreter's environment.
Source = Union[str, "os.PathLike[str]", Sequence[str], None]

IS_IN_ENVIRONMENT = sys.prefix != sys.base_prefix or os.path.isdir(f"{sys.prefix}/conda-meta")


def find_command() -> str:
    command = shutil.which(os.environ.get("MESH30K") or "mesh30k")
    if command is None:
        raise FileNotFoundError("cannot find the command mesh30k; add it to your PATH, or set MESH30K to its path")
    return os.path.abspath(command)


def run_task_command(verb: str, *args: str, **options: Any) -> Json:
    """Returns the command's JSON, and logs its warnings. Raises ValueError if it fails."""
    done = subprocess.run([find_command(), "task", verb, "--json", *args], capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise ValueError(done.stderr.strip() or done.stdout.strip())

    log_warnings(done.stderr)
    answer: Json = json.loads(done.stdout)
    return answer


def log_warnings(stderr: str) -> None:
    for line in stderr.splitlines():
        if line.startswith("warning: "):
            log.warning("mesh30k: %s", line.removeprefix("warning: "))


def prepare_environment(source: Source) -> Json:
    """Uploads the packages.

    Returns the API's `environment` (None for the host's own), the `editable` sources, and the variables in `env`, which
    fail a job that needs what was left out.
    """
    if source == "none" or (source is None and not IS_IN_ENVIRONMENT):
        return {"environment": None, "editable": [], "env": {}}

    with tempfile.TemporaryDirectory() as directory:
        files = [] if source is None else [environment_file(source, directory)]
        return run_task_command("environment", "--python", sys.executable, "--", *files, stdin=subprocess.DEVNULL)


def environment_file(source: str | os.PathLike[str] | Sequence[str], directory: str) -> str:
    if isinstance(source, (str, os.PathLike)):
        return os.fspath(source)

    with open(f"{directory}/requirements.txt", "w", encoding="utf-8") as file:
        file.writelines(f"{requirement}\n" for requirement in source)
    return file.name


def own_packages() -> str | list[str]:
    """Returns the default for a framework that cannot run without its packages.

    A system's Python is not an environment that can be sent. It gives the packages that this program has imported, as
    far as they come from an index.
    """
    if IS_IN_ENVIRONMENT:
        return sys.prefix

    pins = []
    for package in importlib.metadata.distributions():
        installer = (package.read_text("INSTALLER") or "").strip()
        is_indexed = installer in ("pip", "uv") and not package.read_text("direct_url.json")
        if is_indexed and any(file.parts[0].removesuffix(".py") in sys.modules for file in package.files or ()):
            pins.append(f"{package.metadata['Name']}=={package.version}")
    return pins


def editable_packages(sources: Sequence[str]) -> list[Path]:
    """Returns the directories of the packages in the sources of editable installs."""
    packages: list[Path] = []
    for source in sources:
        on_path = [entry for entry in sys.path if is_below(entry, source) and is_own_file(f"{entry}/")]
        for directory in {source, *on_path}:
            packages += (file.parent for file in Path(directory).glob("*/__init__.py"))
    return sorted(packages)
