# Snakemake on a host. It evaluates the Snakefile again, and runs a job only if that equals the requester's job.

import errno
import json
import os
import re
import shlex
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from mesh30k_worker._job import describe, key
from mesh30k_worker._state import is_below, matches, nested_code, shorten, summarize
from mesh30k_worker._trace import Trace
from snakemake.cli import main
from snakemake.dag import DAG
from snakemake.executors import local
from snakemake_interface_common.exceptions import WorkflowError

REQUEST = json.loads(Path(__file__).with_name("request.json").read_text())
WORKFLOW = Path(REQUEST["directory"])
POSITIONS = {str(WORKFLOW / name): index for index, name in enumerate(REQUEST["order"])}
UNLISTED = {str(WORKFLOW / name) for name in REQUEST["unlisted"]}
TRACE = Trace(str(WORKFLOW), REQUEST["root"], {})
scandir, listdir, run_single_job = os.scandir, os.listdir, local.Executor.run_single_job


def check_listed(directory: Any) -> Any:
    """`glob_wildcards` walks into `.git` too, and listing a placeholder would end the job."""
    if not isinstance(directory, int) and os.path.abspath(directory or ".") in UNLISTED:
        raise PermissionError(errno.EACCES, "the directory was not sent", directory)
    return directory


def position(directory: Any, name: Any) -> int:
    if isinstance(directory, int):
        return 0
    return POSITIONS.get(os.path.abspath(os.path.join(directory or ".", name)), len(POSITIONS))


class OrderedScan:
    """`os.scandir` in the order of the requester's file system, which `glob_wildcards` passes on to the samples."""

    def __init__(self, path: Any = ".") -> None:
        self._entries = iter(sorted(scandir(check_listed(path)), key=lambda entry: position(path, entry.name)))

    def __next__(self) -> Any:
        return next(self._entries)

    def __iter__(self) -> Any:
        return self

    def close(self, *_: object) -> None:
        pass

    __enter__ = __iter__
    __exit__ = close


def run_checked(executor: Any, job: Any) -> Any:
    code = list(nested_code(job.rule.run_func.__code__))
    values = describe(job, code, has_inputs=True)
    if key(job) not in REQUEST["jobs"]:
        raise WorkflowError(f"mesh30k: the host would run the job {key(job)}, which was not submitted")
    for name, expected in REQUEST["jobs"][key(job)].items():
        summary = summarize(values.get(name))
        if not matches(summary, expected, TRACE.directories):
            raise WorkflowError(
                f"mesh30k: in rule {job.rule.name}, {name} is {shorten(summary)} on the host, but has another value on"
                " your machine. Declare the variables that it depends on in `envvars:`, or set `localrule: True`."
            )
    texts = [text for block in code for text in block.co_consts if isinstance(text, str)] if job.is_run else []
    TRACE.add_command(" ".join([job.shellcmd or "", summarize(job.params), *texts]))
    names = texts if any({"environ", "getenv"}.intersection(block.co_names) for block in code) else []
    if job.is_script:
        with suppress(OSError):
            script = Path(str(job.rule.basedir), job.rule.script).read_text(errors="replace")
            names = re.findall(r"(?:(?:environ|environ\.get|getenv|ENV)[(\[]['\"]|\$\{?)(\w+)", script)
    for name in filter(str.isidentifier, names):
        TRACE.add("variable", name)
    return run_single_job(executor, job)


if __name__ == "__main__":
    os.scandir = OrderedScan
    os.listdir = lambda path=".": sorted(listdir(check_listed(path)), key=lambda name: position(path, name))
    local.Executor.run_single_job = run_checked
    local.Executor.get_python_executable = lambda _: shlex.join([sys.executable, __file__])
    # After a checkpoint, Snakemake would pull the images of other jobs. A job with an image never runs this program.
    DAG.pull_container_imgs = lambda *_, **__: None
    # The command line starts with `-m snakemake`.
    del sys.argv[1:3]
    try:
        main()
    finally:
        with open(Path(__file__).with_name("trace.jsonl"), "a") as report:
            for kind, name, details in TRACE.take():
                if kind in ("variable", "moved") or not is_below(name, REQUEST["root"]):
                    print(json.dumps([kind, name, details]), file=report, flush=True)
