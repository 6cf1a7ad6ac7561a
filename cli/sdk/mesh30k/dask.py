"""Runs a Dask cluster on the members of a private mesh.

    with mesh30k.dask.Cluster(workers=8, cpus=2) as cluster:
        client = cluster.get_client()

The cluster is one `mesh30k run --nodes` task, so that command must be on the PATH.
Each rank is a worker. Rank 0 also has the scheduler, whose ports are forwarded.
"""

from __future__ import annotations

import asyncio
import atexit
import json
import os
import socket
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import dask.config  # type: ignore[import-not-found, unused-ignore]
import distributed.deploy  # type: ignore[import-not-found, unused-ignore]
from distributed.core import Status, rpc  # type: ignore[import-not-found, unused-ignore]
from tornado.ioloop import PeriodicCallback  # type: ignore[import-not-found, unused-ignore]

from ._bundle import Bundle
from ._client import PYTHON_VERSION, Client
from ._environment import Source, environment_file, find_command, log_warnings, own_packages
from ._executor import BYTES_PER_UNIT, parse_amount
from ._inputs import is_project_directory
from ._output import JobFailed, for_terminal
from ._state import is_below
from ._worker import MODULES_DIR

__all__ = ["Cluster"]

SCHEDULER_PORT = 8786
DASHBOARD_PORT = 8787
# What a rank needs besides its worker, for the nanny and the scheduler.
OVERHEAD_BYTES = 512 << 20
MODULES_FILE = ".mesh30k-modules.zip"
POLL_SECONDS = 0.25
# The time that the ranks get to end by themselves, and then to obey a cancellation.
CLOSE_SECONDS = 30
LOG_TAIL_CHARS = 4_000
UNTRUSTED_HOSTS = "Dask unpickles its results, so the cluster's hosts can run code as you; if you trust them, pass trust_hosts=True"
OPTIONS_ADVICE = 'To add an option to that command, pass it to the cluster, as in options=["--env", "NAME"].'
CONFIG_VARIABLE = "DASK_INTERNAL_INHERIT_CONFIG"
# The settings and sections of Dask's schema that describe one machine's files, addresses or connections.
LOCAL_SETTINGS = """
    temporary-directory scheduler-address logging logging-file-config distributed.logging distributed.logging-file-config
    distributed.comm.default-scheme distributed.comm.require-encryption distributed.comm.tls distributed.comm.ucx
    distributed.client.security-loader distributed.dashboard.link distributed.scheduler.contact-address
    distributed.scheduler.dashboard.tls distributed.scheduler.dashboard.bokeh-application
""".split()

# The arguments are the threads, the worker's memory limit in bytes, and the directories of the caller's modules.
RANK_SCRIPT = f"""
export PYTHONPATH="$3${{PYTHONPATH:+:$PYTHONPATH}}" DASK_LOGGING__DISTRIBUTED=warning
if [ "$MESH30K_RANK" = 0 ]; then
    python3 -m distributed.cli.dask_scheduler --port {SCHEDULER_PORT} --dashboard-address :{DASHBOARD_PORT} &
fi
python3 -m distributed.cli.dask_worker tcp://node0:{SCHEDULER_PORT} --nthreads "$1" --name "$MESH30K_RANK" \\
    --no-dashboard --memory-limit "$2" || exit
wait
"""
# Runs a command, and stops it when its own parent has ended, even by SIGKILL. The parent's forks would keep a pipe open.
GUARD_SCRIPT = f"""
import os, shutil, signal, subprocess, sys
parent, directory, *command = sys.argv[1:]
process = subprocess.Popen(command)
signal.signal(signal.SIGTERM, lambda *_: process.terminate())
while os.getppid() == int(parent):
    try:
        sys.exit(process.wait({POLL_SECONDS}))
    except subprocess.TimeoutExpired:
        pass
process.terminate()
process.wait()
shutil.rmtree(directory)
"""


class Cluster(distributed.deploy.Cluster):  # type: ignore[misc]
    """A Dask cluster of a fixed size, which ends with this program. If one host fails, the whole cluster ends.

    `cpus`, `memory` (bytes, or such as "8GiB") and `gpus` apply to each worker. The workers get this interpreter's
    environment, and the current directory as with `mesh30k run --project`. `environment` replaces the former
    with a file as for `mesh30k run --environment`, or with a list of requirements and this version of Dask.
    `options` are further arguments of `mesh30k run`. The current Dask configuration is sent as a secret.

    The constructor waits until all workers are there. It raises `JobFailed` if the task ends before that.
    """

    _supports_scaling = False

    def __init__(
        self,
        workers: int,
        *,
        cpus: int = 1,
        memory: int | str | None = None,
        gpus: int = 0,
        environment: Source = None,
        hosts: Sequence[str | int] = (),
        options: Sequence[str] = (),
        trust_hosts: bool = False,
        asynchronous: bool = False,
        loop: Any = None,
    ) -> None:
        if isinstance(hosts, str) or isinstance(options, str):
            raise TypeError("hosts= and options= take a list, not a string")
        program = find_command()
        if not trust_hosts:
            warnings.warn(UNTRUSTED_HOSTS, stacklevel=2)

        if memory is None:
            job_bytes = cpus * memory_per_core(hosts)
            worker_bytes = max(job_bytes - OVERHEAD_BYTES, job_bytes // 2)
        else:
            worker_bytes = int(parse_amount("memory", memory, BYTES_PER_UNIT))
            job_bytes = worker_bytes + OVERHEAD_BYTES

        self._workers = workers
        self._process: subprocess.Popen[bytes] | None = None
        self._directory = tempfile.TemporaryDirectory(prefix="mesh30k-dask-")
        self._log = Path(self._directory.name, "log")
        self._shown_bytes = 0
        self._config = dask.config.serialize(cluster_config())
        input_options, import_path = inputs(self._directory.name)
        self._scheduler_port, self._dashboard_port = free_ports()
        self._command = [
            sys.executable, "-I", "-S", "-c", GUARD_SCRIPT, str(os.getpid()), self._directory.name,
            program, "run", "--name=dask", f"--nodes={workers}", "--share-hosts", f"--cpus={cpus}", f"--gpus={gpus}",
            f"--port={self._scheduler_port}:{SCHEDULER_PORT}", f"--port={self._dashboard_port}:{DASHBOARD_PORT}",
            f"--memory={job_bytes >> 20}MiB", f"--env={CONFIG_VARIABLE}",
            f"--environment={environment_argument(environment, self._directory.name)}",
            *(option for option in input_options if option not in options),
            *(f"--host={host}" for host in hosts),
            *options,
            "--", "sh", "-c", RANK_SCRIPT, "dask", str(cpus), str(worker_bytes), os.pathsep.join(import_path),
        ]
        super().__init__(asynchronous=asynchronous, loop=loop)
        if not self.called_from_running_loop:
            self._loop_runner.start()
            try:
                self.sync(self._start)
            except BaseException:
                self.close()
                raise
            atexit.register(self._close_at_exit)

    def __await__(self) -> Any:
        async def started() -> Cluster:
            if self.status == Status.created:
                await self._start()
            return self

        return started().__await__()

    @property
    def dashboard_link(self) -> str:
        return f"http://127.0.0.1:{self._dashboard_port}/status"

    def close(self, timeout: float | None = None) -> Any:
        atexit.unregister(self._close_at_exit)
        closing = super().close(timeout)
        if not self.asynchronous:
            self._loop_runner.stop()
        return closing

    def _close_at_exit(self) -> None:
        """Dask closes its clients later, and they would first report the loss of their scheduler."""
        for client in list(distributed.Client._instances):
            if client.cluster is self:
                client.close()
        self.close()

    async def _start(self) -> None:
        self.status = Status.starting
        # The workers get the modules in it, so the command need not ask about this variable.
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        variables[CONFIG_VARIABLE] = self._config
        with self._log.open("wb") as log:
            # In a session of its own, the task survives the interruption of a notebook's cell.
            self._process = subprocess.Popen(
                self._command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.scheduler_comm = rpc(f"tcp://127.0.0.1:{self._scheduler_port}")
        gathering = asyncio.ensure_future(self._gather_workers())
        try:
            while not (await asyncio.wait([gathering], timeout=POLL_SECONDS))[0]:
                if self._process.poll() is not None:
                    log_tail = self._log.read_text(errors="replace")[-LOG_TAIL_CHARS:]
                    raise JobFailed(f"the Dask cluster ended before its workers were ready:\n{log_tail}\n{OPTIONS_ADVICE}")
        finally:
            gathering.cancel()
        gathering.result()

        # The rest of the log so far is progress, and complaints about our early attempts to connect.
        log_warnings(self._new_log_lines())
        self.periodic_callbacks["log"] = PeriodicCallback(self._show_log, POLL_SECONDS * 1_000)
        await super()._start()

    def _show_log(self) -> None:
        """Prints the messages of the workers and of `mesh30k run`, which names the files that it saves."""
        print(self._new_log_lines(), end="", file=sys.stderr)

    def _new_log_lines(self) -> str:
        with self._log.open("rb") as log:
            log.seek(self._shown_bytes)
            lines, separator, _ = log.read().rpartition(b"\n")
        self._shown_bytes += len(lines + separator)
        return for_terminal((lines + separator).decode(errors="replace"))

    async def _gather_workers(self) -> None:
        while True:
            # The task may wait in a queue, or its hosts may be building the environment.
            with suppress(OSError):
                if len(await self.scheduler_comm.ncores()) >= self._workers:
                    return
            await asyncio.sleep(POLL_SECONDS)

    async def _close(self) -> None:
        process = self._process
        was_running = self.status == Status.running
        if process is not None and process.poll() is None and was_running:
            # The ranks then succeed, so their files come back.
            with suppress(OSError):
                await self.scheduler_comm.terminate()
            await wait_for_exit(process)
        if process is not None and process.poll() is None:
            process.terminate()
            await wait_for_exit(process)
        await super()._close()
        if was_running:
            self._show_log()
        self._directory.cleanup()


async def wait_for_exit(process: subprocess.Popen[bytes]) -> None:
    for _ in range(round(CLOSE_SECONDS / POLL_SECONDS)):
        if process.poll() is not None:
            return
        await asyncio.sleep(POLL_SECONDS)


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def memory_per_core(hosts: Sequence[str | int]) -> int:
    """Returns the bytes that every host offers for each core. Dask spills only if it knows its limit beforehand."""
    client = Client()
    nodes = client.resolve_hosts(hosts, "hosts=")
    shares = []
    for machine in client.get("/v1/pool")["machines"]:
        if (usage := machine["usage"]) and (not nodes or machine["node"] in nodes):
            if cpus := usage["free"]["cpus"] + usage["reserved"]["cpus"]:
                shares.append((usage["free"]["memory_bytes"] + usage["reserved"]["memory_bytes"]) // cpus)
    if not shares:
        raise JobFailed("no host offers a core now; check `mesh30k status`, or set memory= in order to wait for one")
    return int(min(shares))


def cluster_config() -> dict[str, Any]:
    """Returns the settings that differ from Dask's defaults, without those that describe this machine."""
    # Dask also stores the variable itself as a setting.
    config = {key: value for key, value in dask.config.config.items() if key != "internal_inherit_config"}
    return changed_settings(config, dask.config.merge(*dask.config.defaults), "")


def changed_settings(section: dict[str, Any], defaults: Any, prefix: str) -> dict[str, Any]:
    defaults = defaults if isinstance(defaults, dict) else {}
    changed = {}
    for key, value in section.items():
        name = f"{prefix}{key}"
        default_key = dask.config.canonical_name(key, defaults)
        if name.replace("_", "-") in LOCAL_SETTINGS or (default_key in defaults and value is defaults[default_key]):
            continue
        if isinstance(value, dict) and value and all(isinstance(inner, str) for inner in value):
            if inner_changes := changed_settings(value, defaults.get(default_key), f"{name}."):
                changed[key] = inner_changes
        elif not survives_json(value):
            raise TypeError(
                f"the workers cannot get the Dask setting {name}, because it is not a JSON value;"
                " change its type, or set it after the cluster has started if only this program needs it"
            )
        elif default_key not in defaults or value != defaults[default_key]:
            changed[key] = value
    return changed


def survives_json(value: Any) -> bool:
    try:
        return bool(json.loads(json.dumps(value)) == value)
    except (TypeError, ValueError):
        return False


def inputs(directory: str) -> tuple[list[str], list[str]]:
    """Returns the options that send the caller's files and modules, and the relative paths that have the modules."""
    is_project = is_project_directory(os.getcwd())
    # Nothing is below `directory`, so all modules are then in the zip file.
    root = os.getcwd() if is_project else directory
    bundle = Bundle()
    bundle.add_imported_modules()
    Path(directory, MODULES_FILE).write_bytes(bundle.pack(root)[0])

    options = [f"--mount={directory}/{MODULES_FILE}:{MODULES_FILE}"]
    if is_project:
        options.append("--project")
        options += (f"--send={file}" for file in sorted(bundle.imported_files) if is_below(file, root) and os.path.isfile(file))
    import_path = [
        os.path.relpath(path, root) if is_below(path, root) else f"{MODULES_FILE}/{MODULES_DIR}{path}"
        for path in bundle.import_path(root)
    ]
    return options, import_path or ["."]


def environment_argument(environment: Source, directory: str) -> str:
    if environment is None:
        environment = own_packages()
    if not isinstance(environment, (str, os.PathLike)):
        environment = [*environment, f"distributed=={distributed.__version__}"]
        Path(directory, ".python-version").write_text(f"{PYTHON_VERSION}\n")
    return environment_file(environment, directory)
