"""A Snakemake executor plugin that needs no shared file system: `snakemake --executor mesh30k --jobs 100`.

Each job runs as a native job, with the workflow's sources and its declared inputs. Its declared outputs, logs and
benchmarks come back in place, and any other file below `.snakemake/mesh30k`. The host evaluates the Snakefile again, and
the job fails if that gives another job. A rule with `container:` runs only its shell command, in that image.
"""

import importlib.metadata
import json
import math
import os
import secrets
import sys
from collections.abc import AsyncIterator, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Optional

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, DeploymentMethod, ExecutorSettingsBase

import mesh30k
from mesh30k import HostMismatch, JobFailed, Refused
from mesh30k._bundle import module_name, stand_in
from mesh30k._client import Client, Json
from mesh30k._dispatcher import Dispatcher
from mesh30k._environment import Source, editable_packages, find_command, own_packages, prepare_environment
from mesh30k._manifest import NamedPath, omissions, reason_to_stay
from mesh30k._mounts import Entry, Placeholder, Uploader, working_dir
from mesh30k._output import Output, Section, for_terminal, print_section
from mesh30k._state import fingerprint, is_own_module, nested_code, summarize
from mesh30k._view import View, explain, inherited_variables, locale_variables

from ._command import unpack
from ._container import Images, as_workflow_output, check_supported, command_line
from ._host import CODE_DIR, HOME_DIR
from ._job import describe, key
from ._listing import UNDECLARED_MAX, list_workflow, placeholders

# The limit covers all processes of a job, and one of them is Snakemake itself.
SNAKEMAKE_MEMORY_BYTES = 256 << 20
# A check reads only futures, so it can be far more frequent than on a cluster.
CHECK_SECONDS = 0.1
DECLINED_HINT = "Check the rule's threads and resources, and --mesh30k-environment."
UNDECLARED_DIR = ".snakemake/mesh30k"
NOT_SENT_ADVICE = "declare it as an input, and as an output of the rule that writes it; or add it to git"
FILE_ADVICE = "link to it from the working directory, and declare the link as an input"
VARIABLE_ADVICE = "declare it in `envvars:`"

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=True,
    can_transfer_local_files=True,
    job_deploy_sources=False,
    auto_deploy_default_storage_provider=False,
    pass_envvar_declarations_to_cmd=False,
)


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    """The options `--mesh30k-*`. Snakemake needs `Optional` in their types."""

    environment: Optional[str] = field(
        default=None,
        metadata={"help": "The rules' packages: a requirements file, or a conda file with snakemake. Default: yours."},
    )
    hosts: Optional[str] = field(
        default=None, metadata={"help": "Member names or node ids, separated by commas. Default: every member."}
    )
    allow_network: bool = field(default=False, metadata={"help": "Let jobs use the network, on hosts that allow it."})
    keep_names: bool = field(
        default=False, metadata={"help": "Trust the hosts: let any file in a directory() output keep its name."}
    )


@dataclass(frozen=True)
class Declared:
    """The files that a job may return, relative to `root`."""

    root: Path
    outputs: list[str]
    logs: list[str]
    #: Whether the workflow goes on to read the outputs.
    is_used: bool
    #: The names of the files that the job gets.
    sent: set[str]
    #: The directory for the files that the job has not declared.
    undeclared: str = field(default_factory=lambda: f"{UNDECLARED_DIR}/{secrets.token_hex(4)}")


class Executor(RemoteExecutor):
    """Runs Snakemake's jobs through the local mesh30k node."""

    def __post_init__(self) -> None:
        settings = self.executor_settings or ExecutorSettings()
        self._keeps_names = settings.keep_names
        # The sizes of the files that jobs have written without declaring them.
        self._undeclared: dict[str, int] = {}
        try:
            find_command()
            self._client = Client()
            hosts = self._client.resolve_hosts(settings.hosts.split(",") if settings.hosts else [], "--mesh30k-hosts")
            self._uploader = Uploader(self._client)
            packages = prepare_environment(environment_source(settings.environment))
            self._inherited = {name: value for name, value in inherited_variables().items() if name not in self.envvars()}
            self._program = {
                "args": ["python3", f"{CODE_DIR}/host.py"],
                "working_dir": working_dir(os.getcwd()),
                "env": {**self._inherited, **packages["env"]},
                "mounts": [self._uploader.mount(f"/{CODE_DIR}", host_code(packages["editable"]))],
                "environment": packages["environment"],
                "needs_network": settings.allow_network,
            }
        except (OSError, Refused, ValueError) as error:
            raise WorkflowError(f"mesh30k: {error}") from error
        self._dispatcher = Dispatcher(self._client, hosts, DECLINED_HINT, self.envvars())
        self._images = Images(self._client)
        # After a checkpoint, Snakemake would pull every image with Apptainer, which this machine need not have.
        self.dag.pull_container_imgs = self._pull_for_local_jobs

    def _pull_for_local_jobs(self, quiet: bool = False) -> None:
        for job in self.dag.needrun_jobs():
            if job.is_local and not job.is_norun and job.container_img:
                job.container_img.pull()

    def get_python_executable(self) -> str:
        return 'python3 "$MESH30K_CHECKED"'

    def additional_general_args(self) -> str:
        # Some hosts cannot give a job the absolute path of the workflow.
        return "--directory ."

    def get_job_args(self, job: Any) -> str:
        # Snakemake's default is all cores of the host, of which the job holds only some.
        return f"{super().get_job_args(job)} --cores {resource_request(job)['cpus']}"

    def run_job(self, job: Any) -> None:
        try:
            future = self._submit(job)
        except (OSError, Refused, ValueError) as error:
            future = Future()
            future.set_exception(error)
        self.report_job_submission(SubmittedJobInfo(job, aux={"future": future}))

    async def check_active_jobs(self, active_jobs: list[Any]) -> AsyncIterator[Any]:
        self.next_seconds_between_status_checks = CHECK_SECONDS
        for active in active_jobs:
            future = active.aux["future"]
            if not future.done() or future.cancelled():
                yield active
            elif future.exception() is None:
                self.report_job_success(active)
            else:
                # Snakemake drops the message of a group.
                if active.job.is_group():
                    self.logger.error(str(future.exception()))
                self.report_job_error(active, msg=f"{future.exception()}\n")

    def cancel_jobs(self, active_jobs: list[Any]) -> None:
        # `active_jobs` lacks the jobs that are being checked at this moment.
        self._dispatcher.abort()

    def _submit(self, job: Any) -> Future[Any]:
        members = list(job.jobs) if job.is_group() else [job]
        if any(member.container_img for member in members):
            return self._submit_in_container(job)
        benchmarks = [member.benchmark for member in members if member.benchmark]
        outputs = relative_paths([*benchmarks, *(file for member in members for file in member.output)])
        logs = relative_paths(file for member in members for file in member.log)
        root = Path.cwd()
        needed = self._inputs(job, members)
        files = (os.path.relpath(file) if Path(file).is_relative_to(root) else file for file in needed)
        inputs = input_files(relative_paths(file for file in files if not os.path.isabs(file)))
        declared = Declared(root, outputs, logs, self._is_used(members), {*inputs, *self._source_files})
        listing = list_workflow({*outputs, *logs})
        unsent = placeholders(listing, self._undeclared.copy(), declared.sent, outputs + logs)
        request = {
            "root": str(root),
            "command": self.format_job_exec(job),
            "outputs": outputs,
            "logs": logs,
            "undeclared": declared.undeclared,
            "locale": locale_variables(),
            "order": [name for name, *_ in listing],
            "unlisted": [name for name, entry in unsent.items() if entry == Placeholder(None)],
            "jobs": {key(member): fingerprints(member) for member in members},
        }
        part = {
            "name": job.name,
            "stdin": self._client.upload(json.dumps(request).encode()),
            "mounts": [self._uploader.mount("/", staged(unsent)), self._sources, self._uploader.mount("/", staged(inputs))],
        }
        program = {**self._program, "resources": resource_request(job)}
        store = partial(self._finish, declared)
        return self._dispatcher.submit(f"snakemake {job.name}", program, part, store)

    def _submit_in_container(self, job: Any) -> Future[Any]:
        check_supported(job, DeploymentMethod.CONDA in self.workflow.deployment_settings.deployment_method)
        image = self._images.get(job.container_img_url)
        root = Path.cwd()
        outputs = relative_paths(job.output)
        logs = relative_paths(job.log)
        # Snakemake creates the directories of these files before a job starts.
        entries: dict[str, Entry] = {os.path.dirname(path): root for path in outputs + logs if os.path.dirname(path)}
        entries.update(input_files(relative_paths(job.input)))
        declared = Declared(root, outputs, logs, self._is_used([job]), {*entries, *self._source_files})
        unsent = placeholders(list_workflow({*outputs, *logs}), self._undeclared.copy(), declared.sent, outputs + logs)
        executable, *args = command_line(job)
        variables = {name: value for name, value in image["env"].items() if name not in self.envvars()}
        program = {
            "args": [executable],
            "env": {**variables, **self._inherited},
            "working_dir": self._program["working_dir"],
            "mounts": [self._container_sources],
            "outputs": "project",
            "environment": image["environment"],
            "needs_network": self._program["needs_network"],
            "resources": resource_request(job),
        }
        part = {
            "name": job.name,
            "stdin": self._client.upload(b""),
            "args": args,
            "mounts": [self._uploader.mount("/", {**unsent, **entries})],
        }
        store = partial(self._finish_in_container, declared)
        return self._dispatcher.submit(f"snakemake {job.name}", program, part, store)

    def _is_used(self, members: list[Any]) -> bool:
        later = (job for member in members for job in self.dag.depending.get(member, ()))
        return any(member.is_checkpoint for member in members) or not all(job.is_norun for job in later)

    def _store_logs(self, declared: Declared, output: Output) -> None:
        self._store(declared.root, declared.logs, output)

    def _store_result(self, declared: Declared, output: Output) -> None:
        """Stores the logs. Then stores the outputs, or raises the job's failure."""
        if failure := output.failure("the rule's mem_mb", "the rule's runtime", NOT_SENT_ADVICE):
            self._store_logs(declared, output)
            raise failure
        self._store_undeclared(declared, output)
        if self._store(declared.root, declared.logs + declared.outputs, output) and declared.is_used:
            raise JobFailed(
                f"later jobs would miss the renamed files of {output.origin}; "
                "if you trust the hosts, add --mesh30k-keep-names"
            )

    def _store_undeclared(self, declared: Declared, output: Output) -> None:
        """Keeps these files out of the workflow's directory. A later job that reads one fails."""
        prefix = f"files/{declared.undeclared}/"
        files = {name.removeprefix(prefix): section for name, section in output.files.items() if name.startswith(prefix)}
        changed = [name for name in files if name in declared.sent and not has_content(declared.root / name, files[name])]
        files = {name: section for name, section in files.items() if name in changed or name not in declared.sent}
        if not files:
            return

        unpack(declared.root, [declared.undeclared], output, self._keeps_names)
        self.logger.info(f"mesh30k: the undeclared files of {output.origin} are in {declared.undeclared}")
        for name in files:
            if len(self._undeclared) < UNDECLARED_MAX and not name.startswith((f"{HOME_DIR}/", ".mesh30k-")):
                self._undeclared[name] = files[name].size
        if changed:
            self._store_logs(declared, output)
            lines = [f"later jobs would miss its change to {name}; write a copy, and declare that as an output" for name in changed]
            raise HostMismatch(explain(output.origin, lines))

    def _store(self, root: Path, paths: list[str], output: Output) -> bool:
        """Returns whether a file was renamed."""
        report = unpack(root, paths, output, self._keeps_names)
        for warning in report["warnings"]:
            self.logger.warning(f"mesh30k: {warning.removeprefix('warning: ')}")
        return bool(report["has_renamed_files"])

    def _finish_in_container(self, declared: Declared, output: Output) -> None:
        def is_declared(name: str) -> bool:
            return any(Path(name).is_relative_to(path) for path in declared.outputs + declared.logs)

        def place(name: str) -> str | None:
            if is_declared(name):
                return name
            # Tools keep their settings and scratch files there.
            return None if name.startswith((f"{HOME_DIR}/.", "job-tmp/")) else f"{declared.undeclared}/{name}"

        print_section(output.stdout, sys.stdout)
        links = [name for name in output.links if is_declared(name)]
        with as_workflow_output(output, place) as renamed:
            self._store_result(replace(declared, outputs=[]) if links else declared, renamed)
        if links:
            raise JobFailed(f"{output.origin} cannot return the links {links!r}; write copies")
        # Programs report their progress there, and no Snakemake on the host adds its own.
        print_section(output.stderr, sys.stderr)

    def _finish(self, declared: Declared, output: Output) -> None:
        print_section(output.stdout, sys.stdout)
        # The host's own warnings precede Snakemake's messages, which only a failure shows.
        for line in next(output.stderr.chunks(), b"").decode(errors="replace").splitlines()[:1]:
            if line.startswith("mesh30k: warning: "):
                self.logger.warning(for_terminal(line))
        trace = output.files.get("trace.jsonl")
        report = [*map(json.loads, trace.read().splitlines())] if trace else []
        view = View(lambda _: FILE_ADVICE, VARIABLE_ADVICE)
        # The files in the job's home directory come back.
        differences = view.differences(entry for entry in report if entry[0] != "written" or not entry[1].startswith("~/"))
        if differences:
            self._store_logs(declared, output)
            raise HostMismatch(explain(output.origin, differences))
        self._store_result(declared, output)

    def _inputs(self, job: Any, members: list[Any]) -> list[Any]:
        """The host evaluates a rule's input functions again, so it also needs the checkpoints that they may read."""
        has_functions = any(callable(item) for member in members for item in (*member.rule.input, *member.rule.params))
        checkpoints = list(self.workflow.checkpoints.created_output) if has_functions else []
        updated = [file for member in members for file in member.output if file.flags.get("update")]
        return [*job.input, *(file for file in (*checkpoints, *updated) if os.path.exists(file))]

    @cached_property
    def _sources(self) -> Json:
        return self._uploader.mount("/", staged(self._source_files))

    @cached_property
    def _container_sources(self) -> Json:
        return self._uploader.mount("/", self._source_files)

    @cached_property
    def _source_files(self) -> dict[str, Path]:
        """Snakemake lists every file that is in git or beside a script. Of those, the workflow names only some."""
        scripts = (rule.basedir.join(script) for rule in self.workflow.rules if (script := rule.script or rule.notebook))
        environments = (job.conda_env_spec.file for job in self.dag.jobs if job.conda_env_spec and job.conda_env_spec.is_file)
        modules = (vars(module)["__file__"] for name, module in sys.modules.copy().items() if is_own_module(name))
        paths = (os.path.relpath(local_path(file)) for file in (*self.workflow.included, *scripts, *environments, *modules))
        named = {path for path in paths if os.path.isfile(path) and ".." not in Path(path).parts}
        named.update([self.snakefile], map(os.path.relpath, self.workflow.configfiles))

        omitted = omissions(Path.cwd(), is_project=True)
        listed = (Path(name) for name in self.dag.get_sources())
        tracked = {str(file) for file in listed if is_source(file) and not reason_to_stay(file, omitted)}
        return {name: Path(name) for name in relative_paths(named | tracked)}


def environment_source(file: str | None) -> Source:
    """A conda file has its own Snakemake. Requirements get this one."""
    if file is None:
        return own_packages()
    if Path(file).suffix in (".yml", ".yaml"):
        return file
    return [Path(file).read_text("utf-8"), f"snakemake=={importlib.metadata.version('snakemake')}"]


def host_code(editable: list[str]) -> dict[str, Entry]:
    plugin = Path(__file__).parent
    sdk = Path(mesh30k.__file__).parent
    files: dict[str, Entry] = {"host.py": plugin / "_host.py", "checked.py": plugin / "_checked.py"}
    for module in (plugin / "_job.py", sdk / "_state.py", sdk / "_trace.py"):
        files[f"mesh30k_worker/{module.name}"] = module
    for package in editable_packages(editable):
        omitted = omissions(package, is_project=True)
        for file in filter(Path.is_file, package.rglob("*")):
            name = str(file.relative_to(package.parent))
            if not reason_to_stay(file, omitted) or (file.suffix == ".py" and module_name(name) in sys.modules):
                files[f"packages/{name}"] = file
            elif file.suffix == ".py":
                files[f"packages/{name}"] = stand_in(file)
    return files


def input_files(names: list[str]) -> dict[str, Entry]:
    """A declared directory is sent whole, except for what the manifest keeps here. Declaring such a file sends it."""
    found = [entry for name in names for entry in NamedPath(Path(name)).entries(name).items()]
    return {name: entry for name, entry in found if isinstance(entry, Path)}


def staged(files: Mapping[str, Entry]) -> dict[str, Entry]:
    """A job's `out/` starts empty, so the workflow's own one waits elsewhere (_host.py)."""
    return {f"{CODE_DIR}/{name}" if Path(name).parts[0] == "out" else name: file for name, file in files.items()}


def local_path(file: Any) -> str:
    return str(file.get_path_or_uri(secret_free=True) if hasattr(file, "get_path_or_uri") else file)


def is_source(file: Path) -> bool:
    return file.is_file() and ".snakemake" not in file.parts


def has_content(file: Path, section: Section) -> bool:
    if not file.is_file() or file.stat().st_size != section.size:
        return False
    with file.open("rb") as opened:
        return all(opened.read(len(chunk)) == chunk for chunk in section.chunks())


def fingerprints(job: Any) -> Json:
    has_inputs = not any(map(callable, job.rule.params)) or all(map(os.path.exists, job.input))
    values = describe(job, nested_code(job.rule.run_func.__code__), has_inputs)
    return {name: fingerprint(summarize(value)) for name, value in values.items()}


def relative_paths(files: Iterable[Any]) -> list[str]:
    """Returns the normalised paths, without the files that a storage plugin transfers."""
    paths = [os.path.normpath(str(file)) for file in files if not getattr(file, "is_storage", False)]
    for path in paths:
        if os.path.isabs(path) or ".." in Path(path).parts:
            raise ValueError(f"cannot transfer {path}: use a relative path in the working directory, or a local rule")
    return paths


def resource_request(job: Any) -> Json:
    def amount(name: str) -> float:
        value = job.resources.get(name) or 0
        if not isinstance(value, (int, float)):
            raise ValueError(f"the resource {name} of {job.name} is {value!r}; use a number")
        return value

    request = {"cpus": max(job.threads, 1), "gpus": math.ceil(amount("gpus") or amount("gpu"))}
    if memory_mb := amount("mem_mb"):
        request["memory_bytes"] = math.ceil(memory_mb * 10**6) + SNAKEMAKE_MEMORY_BYTES
    if minutes := amount("runtime"):
        request["time_ms"] = math.ceil(minutes * 60_000)
    return request
