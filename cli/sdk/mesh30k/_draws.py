# The random generators of a process on a host.
#
# A pool has a few processes, each of which continues its sequence of numbers. Here every call may have a process of its
# own, so a generator that starts with a fixed state would give every call the same numbers.

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from ._state import default_generators, generator_state


@dataclass
class Watched:
    generator: Any
    #: Its state when the process first had it, and after the latest call.
    origin: int
    latest: int


class Draws:
    """Gives each call its own numbers from the libraries' generators, and reports its draws from any other."""

    def __init__(self) -> None:
        self._token = os.urandom(16)
        self._watched: dict[int, Watched] = {}
        self._default_origins: dict[str, int] = {}
        self._copies: list[tuple[Any, int, bool]] = []

    def watch(self, generators: Iterable[Any]) -> None:
        """Adds generators that stay in the process. The caller refuses draws from equal ones in other processes."""
        for generator in generators:
            if id(generator) not in self._watched:
                state = digest(generator)
                self._watched[id(generator)] = Watched(generator, state, state)

    def start_call(self, number: int | None, copies: Iterable[tuple[Any, bool]]) -> None:
        """`copies` has the generators in the call's pickle, and whether each is captured.

        The state of a library's generator follows from its seed and `number`. Call 0 gets it unchanged, as in a pool.
        Without a number, the calls expect to continue one sequence.
        """
        self._copies = [(generator, digest(generator), is_captured) for generator, is_captured in copies]
        for module, generator in default_generators().items():
            if number is None:
                self.watch([generator])
            elif id(generator) not in self._watched:
                if module not in self._default_origins:
                    self._default_origins[module] = digest(generator)
                if number > 0:
                    seed_default(module, self._default_origins[module] + number)

    def end_call(self) -> list[tuple[str, str, Any]]:
        report: list[tuple[str, str, Any]] = []
        for generator, origin, is_captured in self._copies:
            if digest(generator) != origin:
                kind = "captured generator" if is_captured else "generator"
                report.append((kind, type(generator).__name__, (origin, os.urandom(16))))
        self._copies = []

        for watched in self._watched.values():
            if (state := digest(watched.generator)) != watched.latest:
                watched.latest = state
                report.append(("generator", type(watched.generator).__name__, (watched.origin, self._token)))
        return report


def digest(generator: Any) -> int:
    return int.from_bytes(hashlib.blake2b(generator_state(generator), digest_size=16).digest(), "little")


def seed_default(module: str, seed: int) -> None:
    if module == "torch":
        sys.modules[module].manual_seed(seed % (1 << 63))
    elif module == "random":
        sys.modules[module].seed(seed)
    else:
        sys.modules["numpy.random"].seed([(seed >> shift) & 0xFFFF_FFFF for shift in range(0, 128, 32)])
