"""Runs a Dask cluster on the members of a private mesh.

    with mesh30k.dask.Cluster(workers=8, cpus=2) as cluster:
        client = cluster.get_client()

The cluster is one `mesh30k run --nodes` task, so that command must be on the PATH.
Each rank is a worker. Rank 0 also has the scheduler, whose ports are forwarded.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import distributed.deploy  # type: ignore[import-not-found, unused-ignore]
from distributed.core import Status, rpc  # type: ignore[import-not-found, unused-ignore]

from ._output import JobFailed

__all__ = ["Cluster"]

SCHEDULER_PORT = 8786
DASHBOARD_PORT = 8787
# Dask needs the same versions on both sides. The arrays and tables of the last two are pickled.
PINNED_PACKAGES = ["dask", "distributed", "cloudpickle", "msgpack", "toolz", "tornado", "numpy", "pandas"]
POLL_SECONDS = 0.25
# The time that the ranks get to end by themselves, and then to obey a cancellation.
CLOSE_SECONDS = 30
LOG_TAIL_CHARS = 4_000
UNTRUSTED_HOSTS = "Dask unpickles its results, so the cluster's hosts can run code as you; if you trust them, pass trust_hosts=True"

RANK_SCRIPT = f"""
if [ "$MESH30K_RANK" = 0 ]; then
    python3 -m distributed.cli.dask_scheduler --port {SCHEDULER_PORT} --dashboard-address :{DASHBOARD_PORT} &
fi
python3 -m distributed.cli.dask_worker tcp://node0:{SCHEDULER_PORT} --nthreads "$1" --name "$MESH30K_RANK" \\
    --no-nanny --no-dashboard --memory-limit "$2" || exit
wait
"""


class Cluster(distributed.deploy.Cluster):  # type: ignore[misc]
    """A Dask cluster of a fixed size. If one worker fails, the whole cluster ends.

    `cpus`, `memory` (such as "8GiB") and `gpus` apply to each worker. `environment` is a file as for
    `mesh30k run --environment`, or a list of further requirements. Unless it is a file, the workers get this
    interpreter's versions of Python, Dask, NumPy and pandas. `options` are further arguments of `mesh30k run`.

    The constructor waits until all workers are there. It raises `JobFailed` if the task ends before that.
    """

    _supports_scaling = False

    def __init__(
        self,
        workers: int,
        *,
        cpus: int = 1,
        memory: str | None = None,
        gpus: int = 0,
        environment: str | os.PathLike[str] | Sequence[str] = (),
        hosts: Sequence[str | int] = (),
        options: Sequence[str] = (),
        trust_hosts: bool = False,
        asynchronous: bool = False,
        loop: Any = None,
    ) -> None:
        if isinstance(hosts, str) or isinstance(options, str):
            raise TypeError("hosts= and options= take a list, not a string")
        program = shutil.which("mesh30k")
        if program is None:
            raise FileNotFoundError("mesh30k.dask needs the command `mesh30k` on the PATH")
        if not trust_hosts:
            warnings.warn(UNTRUSTED_HOSTS, stacklevel=2)
        self._workers = workers
        self._process: subprocess.Popen[bytes] | None = None
        self._directory = tempfile.TemporaryDirectory(prefix="mesh30k-dask-")
        self._log = Path(self._directory.name, "log")
        self._scheduler_port, self._dashboard_port = free_ports()
        self._command = [
            program, "run", "--name=dask", f"--nodes={workers}", "--share-hosts", f"--cpus={cpus}", f"--gpus={gpus}",
            f"--port={self._scheduler_port}:{SCHEDULER_PORT}", f"--port={self._dashboard_port}:{DASHBOARD_PORT}",
            f"--environment={environment_file(environment, Path(self._directory.name))}",
            *([] if memory is None else [f"--memory={memory}"]),
            *(f"--host={host}" for host in hosts),
            *options,
            "--", "sh", "-c", RANK_SCRIPT, "dask", str(cpus), memory or "0",
        ]
        super().__init__(asynchronous=asynchronous, loop=loop)
        if not self.called_from_running_loop:
            self._loop_runner.start()
            try:
                self.sync(self._start)
            except BaseException:
                self.close()
                raise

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
        closing = super().close(timeout)
        if not self.asynchronous:
            self._loop_runner.stop()
        return closing

    async def _start(self) -> None:
        self.status = Status.starting
        with self._log.open("wb") as log:
            # In a session of its own, the task survives the interruption of a notebook's cell.
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.scheduler_comm = rpc(f"tcp://127.0.0.1:{self._scheduler_port}")
        gathering = asyncio.ensure_future(self._gather_workers())
        try:
            while not (await asyncio.wait([gathering], timeout=POLL_SECONDS))[0]:
                if self._process.poll() is not None:
                    log_tail = self._log.read_text(errors="replace")[-LOG_TAIL_CHARS:]
                    raise JobFailed(f"the Dask cluster ended before its workers were ready:\n{log_tail}")
        finally:
            gathering.cancel()
        gathering.result()
        await super()._start()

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
        self._directory.cleanup()


async def wait_for_exit(process: subprocess.Popen[bytes]) -> None:
    for _ in range(round(CLOSE_SECONDS / POLL_SECONDS)):
        if process.poll() is not None:
            return
        await asyncio.sleep(POLL_SECONDS)


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def environment_file(environment: str | os.PathLike[str] | Sequence[str], directory: Path) -> Path:
    """Returns the user's file, or writes one with this interpreter's versions."""
    if isinstance(environment, (str, os.PathLike)):
        return Path(environment)
    requirements = list(environment)
    for name in PINNED_PACKAGES:
        with suppress(importlib.metadata.PackageNotFoundError):
            requirements.append(f"{name}=={importlib.metadata.version(name)}")
    (directory / ".python-version").write_text(f"{sys.version_info.major}.{sys.version_info.minor}\n")
    file = directory / "requirements.txt"
    file.write_text("\n".join(requirements) + "\n")
    return file
