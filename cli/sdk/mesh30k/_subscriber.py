# Agents that only act on events. One process can serve thousands of them.

from __future__ import annotations

import os
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress

from ._agent import allow_field, describe, wait_listed
from ._attempt import LEASE_MS, start_loop
from ._event import Event
from ._listener import ACTION_TIMEOUT_S, Listener
from ._node import REQUEST_ERRORS, Node, find_node, resident_node


class Subscriber:
    """An agent that acts on events and takes no tasks. Pass it to `serve`.

    prepare: the event handler; see `Agent.event`.
    description, input_schema: see `agent`. The docstring is that of `prepare`.
    allow: whose events reach the agent: see `agent`.
    events_per_hour: the rate limit, instead of the node's default.
    """

    def __init__(
        self, name: str, prepare: Callable[[Event], object], *, energy: str = "grid",
        allow: str | Iterable[str] | None = None, events_per_hour: int | None = None,
        description: str | None = None, input_schema: dict[str, object] | None = None,
    ) -> None:
        self.name = name
        self.prepare = prepare
        self._declaration = {
            "name": name, "skill": "run", "slots": 0, "price_uftns": 0, "energy": energy,
            "lease_ms": LEASE_MS, "on_event": True, "events_per_hour": events_per_hour,
            **allow_field(allow),
            "description": describe(prepare, description), "input_schema": input_schema,
        }


def serve(
    subscribers: Iterable[Subscriber], *, action_timeout_s: float = ACTION_TIMEOUT_S,
) -> None:
    """Attaches the subscribers as one group, and serves them until Ctrl-C.

    action_timeout_s: see `agent`.
    """
    group = list(subscribers)
    if not group:
        raise ValueError("serve() needs at least one subscriber")
    detached = threading.Event()
    if node := resident_node():
        if len(group) > 1 or "MESH30K_ON_EVENT" not in os.environ:
            raise SystemExit("a resident program serves one subscriber, and needs --on-event")
        listener = Listener(node, defaultdict(lambda: group[0].prepare), start_loop(), detached)
        listener.start(action_timeout_s)
        detached.wait()
        return
    try:
        owner = find_node()
        declared = {"agents": [subscriber._declaration for subscriber in group]}
        attached = owner.post("/v1/agent-groups", declared, timeout=None)
        node = Node(owner.address, attached["token"], owner.uid)
        handlers = dict(zip(attached["agents"], (it.prepare for it in group)))
        listener = Listener(node, handlers, start_loop(), detached)
        try:
            listener.start(action_timeout_s)
            is_listed = wait_listed(owner, dict(zip(attached["agents"], (it.name for it in group))))
            state = "ready until Ctrl-C" if is_listed else "not listed as active yet"
            who = f"{len(group)} subscribers are" if group[1:] else f"{group[0].name} is"
            print(f"{who} {state}.", flush=True)
            detached.wait()
        finally:
            listener.stop()
            with suppress(*REQUEST_ERRORS):
                node.post("/v1/work/detach", {})
    except KeyboardInterrupt:
        pass
    except REQUEST_ERRORS as error:
        raise SystemExit(f"cannot attach the subscribers: {error}") from None
