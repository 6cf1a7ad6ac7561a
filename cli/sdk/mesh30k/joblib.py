"""A joblib backend. Importing this module registers it.

    import mesh30k.joblib

    with joblib.parallel_config(backend="mesh30k", memory="2GiB"):
        search.fit(X, y)

It takes the options of `mesh30k.Executor`.
"""

from __future__ import annotations

import importlib.metadata
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from joblib import parallel  # type: ignore[import-not-found, import-untyped, unused-ignore]

from ._client import log
from ._dispatcher import PendingFuture
from ._executor import Executor
from ._output import HostMismatch, UnsafeResult

__all__ = ["Backend"]

# What `n_jobs=-1` means. joblib keeps twice as many batches submitted, and the hosts decide how many of them run.
JOBS_DEFAULT = 64
# The packages of the default environment, by module.
PACKAGES = {"joblib": "joblib", "numpy": "numpy", "pandas": "pandas", "scipy": "scipy", "sklearn": "scikit-learn"}


class Backend(parallel.AutoBatchingMixin, parallel.ParallelBackendBase):  # type: ignore[misc]
    """Runs each batch of calls as a native job.

    The default `environment` has this program's versions of joblib, NumPy, pandas, SciPy and scikit-learn, as far as
    it has imported them. A loop whose results are not plain data runs on this machine, unless `trust_hosts` is set.
    So does a loop that needs this machine's files, variables or shared memory, unless `strict` is false.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True
    # In seconds. Each batch starts Python and imports its packages, which often takes a second.
    MIN_IDEAL_BATCH_DURATION = 5
    MAX_IDEAL_BATCH_DURATION = 60

    def __init__(self, nesting_level: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        imported = (package for module, package in PACKAGES.items() if module in sys.modules)
        options.setdefault("environment", [f"{name}=={importlib.metadata.version(name)}" for name in imported])
        # joblib batches the calls itself.
        options.setdefault("share_interpreters", False)
        self._remote = Executor(**options)
        self._local = ThreadPoolExecutor(max_workers=1)
        self._lock = threading.Lock()
        self._unfinished: set[Future[Any]] = set()
        self._runs_locally = False

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs is 0; use a positive number or -1")
        return JOBS_DEFAULT if n_jobs is None or n_jobs < 0 else n_jobs

    def submit(self, func: Callable[[], Any], callback: Callable[[Future[Any]], object] | None = None) -> Future[Any]:
        outcome = PendingFuture()
        with self._lock:
            self._unfinished.add(outcome)
        outcome.add_done_callback(self._forget)
        if callback is not None:
            outcome.add_done_callback(callback)
        if self._runs_locally:
            self._local.submit(outcome.complete, func)
            return outcome
        try:
            remote = self._remote.submit(func)
        except Exception as error:
            # joblib also submits from callbacks, where an exception would be lost and the loop would never end.
            outcome.fail(error)
        else:
            outcome.add_done_callback(lambda _: remote.cancel())
            remote.add_done_callback(lambda _: self._finish(func, remote, outcome))
        return outcome

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        with self._lock:
            unfinished = list(self._unfinished)
        for future in unfinished:
            future.cancel()

    def terminate(self) -> None:
        self._runs_locally = False
        self.reset_batch_stats()

    def _finish(self, func: Callable[[], Any], remote: Future[Any], outcome: PendingFuture) -> None:
        if remote.cancelled() or not isinstance(remote.exception(), (HostMismatch, UnsafeResult)):
            outcome.complete(remote.result)
            return
        # Libraries have loops that the user cannot change, such as the one that refits the best model of a search.
        if not self._runs_locally:
            self._runs_locally = True
            log.warning("mesh30k runs this loop on this machine, because %s", remote.exception())
        self._local.submit(outcome.complete, func)

    def _forget(self, future: Future[Any]) -> None:
        with self._lock:
            self._unfinished.discard(future)


parallel.register_parallel_backend("mesh30k", Backend)
