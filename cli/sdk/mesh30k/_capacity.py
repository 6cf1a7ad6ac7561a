# An estimate of how many workers the hosts can run. More would only wait in a queue, and be cancelled later.

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ._client import Json


class Capacity(NamedTuple):
    slots: int
    #: The least memory that a worker gets on any of the hosts.
    memory_bytes: int


def estimate_capacity(machines: list[Json], own_node: int, hosts: Sequence[int], resources: Json) -> Capacity:
    """`machines` is from `GET /v1/pool`. What other jobs hold counts too, because the hosts share it fairly."""
    slots = 0
    memories = []
    for machine in machines:
        usage = machine["usage"]
        if usage is None or (hosts and machine["node"] not in hosts):
            continue
        if machine["node"] == own_node:
            offered = usage["total"]
        elif "no_native_jobs" in usage["conditions"]:
            continue
        else:
            offered = {name: usage["free"][name] + usage["reserved"][name] for name in usage["free"]}

        if resources.get("gpu_memory_bytes") and not offered["gpus"]:
            continue
        if fitting := min(amount // resources[name] for name, amount in offered.items() if resources.get(name)):
            slots += fitting
            memories.append(offered["memory_bytes"] // usage["total"]["cpus"] * resources["cpus"])
    return Capacity(slots, resources.get("memory_bytes") or min(memories, default=0))
