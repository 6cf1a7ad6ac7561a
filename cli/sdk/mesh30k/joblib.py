"""A joblib backend. Importing this module registers it.

    import mesh30k.joblib

    with joblib.parallel_config(backend="mesh30k", memory="2GiB"):
        search.fit(X, y)

It takes the options of `mesh30k.Executor`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from joblib import parallel  # type: ignore[import-not-found, import-untyped, unused-ignore]

from ._client import log
from ._dispatcher import PendingFuture
from ._environment import own_packages
from ._executor import Executor
from ._output import HostMismatch, RepeatedNumbers, UnsafeResult

__all__ = ["Backend"]

# What `n_jobs=-1` means. joblib keeps twice as many batches submitted, and the hosts decide how many of them run.
JOBS_DEFAULT = 64
# The shortest and the longest ideal batch, in seconds. Without workers, each batch starts Python and imports its packages.
BATCH_SECONDS_WITH_WORKERS = (0.5, 5)
BATCH_SECONDS_ALONE = (5, 60)
RUNS_LOCALLY = "mesh30k runs this loop on this machine, because %s"


class Backend(parallel.AutoBatchingMixin, parallel.ParallelBackendBase):  # type: ignore[misc]
    """Runs each batch of calls as one call of a `mesh30k.Executor`.

    A positive `n_jobs` limits the batches that run at once. A loop whose results are not plain data runs on this
    machine, unless `trust_hosts` is set. So does a loop that needs this machine's files, variables or shared memory,
    unless `strict` is false.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True
    MIN_IDEAL_BATCH_DURATION: float
    MAX_IDEAL_BATCH_DURATION: float

    def __init__(self, nesting_level: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        self._options: dict[str, Any] = {"environment": own_packages(), **options}
        self._loop_options = self._options
        self._remote: Executor | None = None
        self._local_initializer: Callable[..., object] | None = None
        self._local = ThreadPoolExecutor(max_workers=1)
        self._lock = threading.Lock()
        self._unfinished: set[Future[Any]] = set()
        self._runs_locally = False

    def configure(self, n_jobs: int = 1, parallel: Any = None, **options: Any) -> int:
        """Takes the arguments of a `Parallel`. It ignores those for memory mapping and for local processes."""
        self.parallel = parallel
        if self.effective_n_jobs(n_jobs) == 1:
            return 1

        wanted: dict[str, Any] = {"max_workers": n_jobs if n_jobs and n_jobs > 0 else None, **self._options}
        wanted.update((name, options[name]) for name in ("initializer", "initargs") if name in options)
        # Comparing by value could be slow or ambiguous, as for arrays.
        is_same = all(wanted.get(name) is self._loop_options.get(name) for name in {*wanted, *self._loop_options})
        self._loop_options = wanted
        self._local_initializer = wanted.get("initializer")
        if self._remote is None or not is_same:
            self._remote = None
            try:
                self._remote = Executor(**wanted)
            except HostMismatch as error:
                log.warning(RUNS_LOCALLY, error)

        has_workers = self._remote is not None and self._remote._pool is not None
        batch_seconds = BATCH_SECONDS_WITH_WORKERS if has_workers else BATCH_SECONDS_ALONE
        self.MIN_IDEAL_BATCH_DURATION, self.MAX_IDEAL_BATCH_DURATION = batch_seconds
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning; use a positive number or -1")
        return JOBS_DEFAULT if n_jobs is None or n_jobs < 0 else n_jobs

    def submit(self, func: Callable[[], Any], callback: Callable[[Future[Any]], object] | None = None) -> Future[Any]:
        outcome = PendingFuture()
        with self._lock:
            self._unfinished.add(outcome)
        outcome.add_done_callback(self._forget)
        if callback is not None:
            outcome.add_done_callback(callback)
        if self._runs_locally or self._remote is None:
            self._local.submit(outcome.complete, lambda: self._run_locally(func))
            return outcome
        try:
            remote = self._remote.submit(func)
        except HostMismatch as error:
            self._fall_back(func, error, outcome)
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
        error = None if remote.cancelled() else remote.exception()
        # This machine's generator would repeat the numbers of the batches that have finished.
        if isinstance(error, (HostMismatch, UnsafeResult)) and not isinstance(error, RepeatedNumbers):
            self._fall_back(func, error, outcome)
        else:
            outcome.complete(remote.result)

    def _fall_back(self, func: Callable[[], Any], reason: Exception, outcome: PendingFuture) -> None:
        # Libraries have loops that the user cannot change, such as the one that refits the best model of a search.
        if not self._runs_locally:
            self._runs_locally = True
            log.warning(RUNS_LOCALLY, reason)
        self._local.submit(outcome.complete, lambda: self._run_locally(func))

    def _run_locally(self, func: Callable[[], Any]) -> Any:
        if self._local_initializer is not None:
            self._local_initializer(*self._loop_options.get("initargs", ()))
            self._local_initializer = None
        return func()

    def _forget(self, future: Future[Any]) -> None:
        with self._lock:
            self._unfinished.discard(future)


parallel.register_parallel_backend("mesh30k", Backend)
