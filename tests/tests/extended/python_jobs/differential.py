"""Runs ordinary projects locally and on another member, and compares their files, stdout and exit code.

    PATH=$(.tools/lab.sh)/bin:$PATH TEST_HOSTS=ben python3 differential.py [PROJECT...]

The host needs the same PATH, and both nodes need uv. A project is "equal", "refused" if the command stops and names the
cause, "warned" if a warning names a file that it has deleted, or else "SILENT". Each runs twice on the host: as in the README, and with `--out results`.
"""

import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import tomllib
from common import HOSTS

PROJECTS = tomllib.loads(Path(__file__).with_name("projects.toml").read_text())
EQUAL_MIN = 12
# The exit codes for a file that was not sent, and for a command that has stopped before the job.
REFUSALS = (66, 125)
RESULTS = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share", "mesh30k-results")
TASK_DIRECTORY = r"^mesh30k-results/\w+/"
JOB_HOME = TASK_DIRECTORY + r"(\.failed/part-0/)?job-home/"
# These differ between two local runs, too.
TOOL_STATE = {".git", ".venv", "__pycache__", ".pytest_cache", ".snakemake", ".mesh30k-records"}
COMMIT = "git init -q; git add -A; git -c user.name=a -c user.email=a@a commit -qm a --allow-empty; git tag v1"


def snapshot(root):
    files = {}
    for path in root.rglob("*"):
        name = path.relative_to(root)
        if not TOOL_STATE.isdisjoint(name.parts):
            continue
        if path.is_symlink():
            files[str(name)] = os.readlink(path)
        elif path.is_file():
            files[str(name)] = (hashlib.sha256(path.read_bytes()).hexdigest(), os.access(path, os.X_OK))
    return files


def with_results(directory):
    return snapshot(directory) | {f"{RESULTS.name}/{name}": content for name, content in snapshot(RESULTS).items()}


def observe(directory, command, variables):
    """Returns the effects of a command by name, and its stderr."""
    before = with_results(directory)
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 900}
    ended = subprocess.run(command, cwd=directory, env={**os.environ, **variables}, **options)
    after = with_results(directory)
    effects = {re.sub(JOB_HOME, "~/", name): after.get(name, "deleted") for name, _ in before.items() ^ after.items()}
    # Tools keep their settings in the home directory, and a local run's /tmp is not compared.
    effects = {name: effects[name] for name in effects if not name.startswith("~/.") and "/job-tmp/" not in name}
    stdout = re.sub(r" in \d+\.\d+s.*", "", ended.stdout)
    return {**effects, "stdout": stdout, "exit code": ended.returncode}, ended.stderr


def without_prefix(effects, prefix):
    """Names each file as the program did."""
    return {re.sub(prefix, "", name): effects[name] for name in effects}


def judge(project, local, remote, stderr):
    """A warning excuses only the effects that the project lists for it."""
    if "refused" in project and remote["exit code"] in REFUSALS and project["refused"] in stderr:
        return "refused", project["refused"]
    differences = {name for name, _ in local.items() ^ remote.items()}
    warnings = [line for line in stderr.splitlines() if line.startswith(("warning:", "mesh30k:"))]
    causes = project.get("differs", {})
    silent = [name for name in differences if not any(name in causes and causes[name] in line for line in warnings)]
    if silent:
        return "SILENT", "".join(f"\n  {name}: {local.get(name)!r} != {remote.get(name)!r}" for name in silent)
    return "warned" if differences else "equal", ", ".join(sorted(differences))


def compare(name, project, top):
    """Returns the verdicts for a project."""
    original = top / "original"
    original.mkdir()
    for file, text in project.get("files", {}).items():
        (original / file).parent.mkdir(parents=True, exist_ok=True)
        (original / file).write_text(text)
    subprocess.run(["sh", "-ec", f"{project.get('setup', ':')}\n{COMMIT}"], cwd=original, check=True)
    command = shlex.split(project["command"])
    variables = project.get("env", {})

    def copy(name):
        return shutil.copytree(original, top / name, symlinks=True)

    home = top / "home"
    home.mkdir()
    local_variables = {**variables, "HOME": str(home), "OMP_NUM_THREADS": "1"}
    local, stderr = observe(copy("local"), project.get("activate", []) + command, local_variables)
    local.update({f"~/{file}": content for file, content in snapshot(home).items() if not file.startswith(".")})
    assert local["exit code"] == project.get("exit", 0), f"{name} fails locally: {local}\n{stderr}"

    runs = [(["--out", "results", "--keep-names"], "^results/", project), ([], TASK_DIRECTORY, project)]
    if "remedy" in project:
        runs.append((project["remedy"].split(), TASK_DIRECTORY, {}))
    verdicts = set()
    for number, (options, prefix, excuses) in enumerate(runs):
        run = ["mesh30k", "run", "--host", HOSTS[0], "--project", *options, "--", *command]
        remote, stderr = observe(copy(f"remote-{number}"), run, variables)
        if "the files of failed parts are in" in stderr:
            prefix += r"(\.failed/part-0/)?"
        verdict, details = judge(excuses, without_prefix(local, prefix), without_prefix(remote, prefix), stderr)
        print(f"{verdict:7}{name:18}{' '.join(options):28}{details}", flush=True)
        print(stderr, file=sys.stderr, flush=True)
        verdicts.add(verdict)
    return verdicts


def main():
    # The comparison must be able to fail, whatever the warnings say.
    for effect, stderr in (("a", "warning: b"), ("a", "cause"), ("b", "warning: cause")):
        assert judge({"differs": {"a": "cause"}}, {effect: 1}, {}, stderr)[0] == "SILENT"
    results = []
    for name in sys.argv[1:] or PROJECTS:
        with tempfile.TemporaryDirectory() as top:
            results.append(compare(name, PROJECTS[name], Path(top)))
    equal = results.count({"equal"})
    silent = sum("SILENT" in verdicts for verdicts in results)
    print(f"{len(results)} projects: {equal} equal, {silent} silently different")
    return int(silent > 0 or (not sys.argv[1:] and equal < EQUAL_MIN))


if __name__ == "__main__":
    sys.exit(main())
