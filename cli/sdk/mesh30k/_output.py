# The output archive of a native job (node/types/src/output.rs), and the ways in which a job fails.

from __future__ import annotations

import codecs
import io
import re
import signal
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from typing import IO, Any, TextIO

INDEX_BYTES_MAX = 16 << 20
CHUNK_BYTES = 1 << 20
STDERR_TAIL_BYTES = 4096
# The size in bytes of the fields of each variant of `Exit`. None stands for a string.
EXIT_FIELD_BYTES = (1, None, 0, 0, 1, 8, 0, 4, None, 0, None)
STOPPED_VARIANT = 9
# The variants of `Omission`.
OMISSIONS = ("deleted", "outside out/", "temporary", "link", "special", "invalid name", "sparse", "too many", "too large")
# Control characters and bidirectional overrides, except for white space and the start of a colour sequence.
UNPRINTABLE = re.compile(r"(?![\t\n\r]|\x1b\[[0-9:;]*m)[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")


def for_terminal(text: str) -> str:
    """Escapes a host's text. Its colours stay, and end with the text."""
    shown = UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
    return shown + "\x1b[0m" if "\x1b" in shown else shown


class JobFailed(BrokenProcessPool):
    """A job could not run, or its process ended without a result. Unlike a process pool, the executor remains usable."""


class OutOfMemory(JobFailed, MemoryError):
    """The host killed a job that exceeded its memory."""


class TimeLimit(JobFailed):
    """The host killed a job at its time limit."""


class HostMismatch(JobFailed):
    """A job missed something that the caller has, or had an effect that does not reach the caller."""


class RepeatedNumbers(HostMismatch):
    """A call has drawn the same random numbers as an earlier one."""


class UnsafeResult(JobFailed):
    """A function returned an object that only `trust_hosts=True` can bring back."""


@dataclass(frozen=True)
class Section:
    """A stream or a file in an archive. It is readable while the archive is open."""

    archive: IO[bytes]
    start: int
    size: int

    def chunks(self) -> Iterator[bytes]:
        for offset in range(0, self.size, CHUNK_BYTES):
            self.archive.seek(self.start + offset)
            yield self.archive.read(min(CHUNK_BYTES, self.size - offset))

    def read(self) -> bytes:
        return b"".join(self.chunks())

    def tail(self, size_max: int) -> Section:
        size = min(self.size, size_max)
        return Section(self.archive, self.start + self.size - size, size)


def print_section(section: Section, stream: TextIO) -> None:
    is_terminal = hasattr(stream, "isatty") and stream.isatty()
    for text in codecs.iterdecode(section.chunks(), "utf-8", "replace"):
        print(for_terminal(text) if is_terminal else text, end="", file=stream)


class Output:
    """What one part produced. `ending` is its `Exit` as JSON, and `origin` names the part, and `task` is its task's id."""

    def __init__(self, archive: IO[bytes], ending: Any, origin: str, task: str = "") -> None:
        self.archive = archive
        self.origin = origin
        self.task = task
        self._ending: dict[str, Any] = {ending: None} if isinstance(ending, str) else ending
        index = io.BytesIO(read_exactly(archive, read_integer(archive, 4)))
        # The archive is fetched after `ending`, so it may come from a later run.
        if read_exit_variant(index) == STOPPED_VARIANT:
            self._ending = {"stopped": None}

        def next_section() -> Section:
            section = Section(archive, archive.tell(), read_integer(index, 8))
            archive.seek(section.size, io.SEEK_CUR)
            return section

        self.stdout = next_section()
        self.stderr = next_section()
        self.files = {check_path(read_text(index)): next_section() for _ in range(read_integer(index, 4))}
        self.executables = {read_text(index) for _ in range(read_integer(index, 4))}
        self.links = {read_text(index): read_text(index) for _ in range(read_integer(index, 4))}
        self.directories = {check_path(read_text(index)) for _ in range(read_integer(index, 4))}
        #: The first few paths that the job changed but did not return, by their reason in `OMISSIONS`.
        self.omitted = dict(read_omission(index) for _ in range(read_integer(index, 4)))
        if archive.tell() != archive.seek(0, io.SEEK_END):
            raise JobFailed(f"the output of {origin} does not match its index")

    @property
    def was_stopped(self) -> bool:
        """Whether the part's task was cancelled while it ran. Its files may then be incomplete."""
        return "stopped" in self._ending

    @property
    def was_interrupted(self) -> bool:
        """Whether something other than the program itself may have ended it."""
        return self.was_stopped or self._ending.get("signal") in (signal.SIGINT, signal.SIGKILL, signal.SIGTERM)

    @property
    def was_out_of_memory(self) -> bool:
        return "out_of_memory" in self._ending

    def failure(self, memory_option: str, time_option: str, file_advice: str = "name it in mounts=") -> JobFailed | None:
        """Returns why the process failed, if it did. The options are those that raise the limits."""
        [(kind, value)] = self._ending.items()
        if kind == "code" and value == 0:
            return None
        if kind == "out_of_memory":
            limit_mib = value["limit_bytes"] >> 20
            return OutOfMemory(f"{self.origin} exceeded its memory limit of {limit_mib} MiB; raise {memory_option}")
        if kind == "not_sent":
            return HostMismatch(for_terminal(f"{self.origin} has read {value}, which was not sent; {file_advice}"))
        if kind == "time_limit":
            return time_limit(self.origin, time_option)
        templates = {
            "code": "exited with code {}",
            "signal": "was killed by signal {}",
            "trap": "crashed: {}",
            "out_of_fuel": "ran out of fuel",
            "output_limit": "reached the host's limit on output and files",
            "process_limit": "started more than {[limit]} processes and threads",
            "invalid_output": "left an output that cannot be returned: {}",
            "stopped": "was stopped before it had finished",
        }
        stderr = self.stderr.tail(STDERR_TAIL_BYTES).read().decode(errors="replace")
        return JobFailed(for_terminal(f"{self.origin} {templates[kind].format(value)}\n{stderr}".rstrip()))


def time_limit(origin: str, option: str) -> TimeLimit:
    return TimeLimit(f"{origin} reached its time limit; raise {option}")


def check_path(path: str) -> str:
    """Returns `path` if it cannot leave the directory that it is joined to."""
    if "\\" in path or "\0" in path or {"", ".", ".."} & set(path.split("/")):
        raise ValueError(f"invalid path {path!r}: use a relative path without `.`, `..` or backslashes")
    return path


def read_exit_variant(index: IO[bytes]) -> int:
    """Reads an `Exit`, and skips its fields."""
    variant = read_integer(index, 1)
    if variant >= len(EXIT_FIELD_BYTES):
        raise JobFailed(f"the output has the unknown exit kind {variant}; update the Python SDK")
    size = EXIT_FIELD_BYTES[variant]
    read_exactly(index, read_integer(index, 4) if size is None else size)
    return variant


def read_omission(index: IO[bytes]) -> tuple[str, list[str]]:
    variant = read_integer(index, 1)
    if variant >= len(OMISSIONS):
        raise JobFailed(f"the output omits files for the unknown reason {variant}; update the Python SDK")
    paths = [read_text(index) for _ in range(read_integer(index, 4))]
    others = read_integer(index, 4)
    return OMISSIONS[variant], [*paths, f"{others} more"] if others else paths


def read_exactly(stream: IO[bytes], size: int) -> bytes:
    data = stream.read(min(size, INDEX_BYTES_MAX))
    if len(data) != size:
        raise JobFailed("the index of the output archive is malformed")
    return data


def read_integer(stream: IO[bytes], size: int) -> int:
    return int.from_bytes(read_exactly(stream, size), "little")


def read_text(stream: IO[bytes]) -> str:
    return read_exactly(stream, read_integer(stream, 4)).decode()
