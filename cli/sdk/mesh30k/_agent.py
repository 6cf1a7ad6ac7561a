# Attaches a handler to the node, and polls for its calls.

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from decimal import Decimal
from itertools import takewhile
from typing import TypeVar

from ._attempt import LEASE_MS, Attempt, start_loop
from ._errors import Refused
from ._event import Event
from ._call import Call
from ._listener import ACTION_TIMEOUT_S, Listener
from ._node import REQUEST_ERRORS, RETRY_PAUSE_S, Node, find_node, resident_node, unpack_field

UFTNS_PER_FTNS = 1_000_000
PUBLIC_PRICE_UFTNS = 10_000
DESCRIPTION_BYTES_MAX = 512
Handler = TypeVar("Handler", bound=Callable[[Event], object])


def allow_field(allow: str | Iterable[str] | None) -> dict[str, list[str]]:
    """Returns the `allow` of a declaration. Without it, the node chooses the default."""
    if allow is None:
        return {}
    return {"allow": [allow] if isinstance(allow, str) else list(allow)}


class Agent:
    """A handler, with the terms on which it works. See `agent` for the arguments."""

    def __init__(
        self, name: str, function: Callable[[Call], object], *, skill: str = "run",
        price: str | float | Decimal | None = None, spend: str | float | Decimal = 0,
        slots: int = 1, energy: str = "grid", allow: str | Iterable[str] | None = None,
        events_per_hour: int | None = None, action_timeout_s: float = ACTION_TIMEOUT_S,
        description: str | None = None, input_schema: dict[str, object] | None = None,
    ) -> None:
        self.name, self._function, self._slots = name, function, slots
        self._price_uftns = None if price is None else to_uftns(price)
        self._spend_uftns = to_uftns(spend)
        self._allow = allow_field(allow)
        self._declaration = {
            "name": name, "skill": skill, "slots": slots, "energy": energy,
            "lease_ms": LEASE_MS, **self._allow, "spend_uftns": self._spend_uftns,
            "events_per_hour": events_per_hour,
            "description": describe(function, description), "input_schema": input_schema,
        }
        self._has_description_options = bool(description or input_schema)
        self._action_timeout_s = action_timeout_s
        self._detached = threading.Event()
        self._prepare: Callable[[Event], object] | None = None
        self._listener: Listener | None = None

    def event(self, prepare: Handler) -> Handler:
        """Subscribes the agent to cascades and broadcasts, with `prepare` as handler.

        The handler takes an Event before the target time T, and must have no effects.
        It returns the function to call at T. Only for a context switch may it return
        None. It may raise Refuse or Conflict. Both functions may be `async`.
        """
        self._prepare = prepare
        return prepare

    def run(self, trial: str | None = "Say hello in five words.") -> None:
        """Attaches, runs `trial` unless it is None, and serves until Ctrl-C."""
        if node := resident_node():
            return self._run_resident(node)
        try:
            owner = find_node()
            declared = {**self._declaration, "price_uftns": self._price_at(owner),
                        "on_event": self._prepare is not None}
            attached = owner.post("/v1/agents", declared, timeout=None)
            node = Node(owner.address, attached["token"], owner.uid)
            self._start(node, self._slots)
            print(f"{self.name}@{attached['owner']} is agent {attached['agent']}",
                  flush=True)
            is_listed = wait_listed(owner, {attached["agent"]: self.name})
            if trial is not None:
                self._try(owner, trial)
            state = "ready until Ctrl-C" if is_listed else "not listed as active yet"
            print(f"{self.name} is {state}.", flush=True)
            self._detached.wait()
        except KeyboardInterrupt:
            pass
        except REQUEST_ERRORS as error:
            raise SystemExit(f"{self.name}: {error}") from None
        finally:
            if node:
                self._detach(node)

    def _price_at(self, owner: Node) -> int:
        if self._price_uftns is not None:
            return self._price_uftns
        return 0 if owner.get("/v1/status")["kind"] == "private" else PUBLIC_PRICE_UFTNS

    def _run_resident(self, node: Node) -> None:
        """Serves an agent that `mesh30k agent attach --resident` has attached."""
        if self._price_uftns is not None or self._spend_uftns or self._allow:
            print(f"{self.name}: a resident agent ignores the options of @agent;"
                  " pass --price, --spend and --allow to `mesh30k agent attach`",
                  file=sys.stderr, flush=True)
        if self._has_description_options:
            print(f"{self.name}: to describe a resident agent, pass --description and"
                  " --input-schema to `mesh30k agent attach`", file=sys.stderr, flush=True)
        slots = int(os.environ["MESH30K_WORK_SLOTS"])
        is_subscribed = "MESH30K_ON_EVENT" in os.environ
        if is_subscribed and not self._prepare:
            raise SystemExit(f"{self.name}: --on-event needs an event handler")
        if self._prepare and not (is_subscribed and slots):
            print(f"{self.name}: to get both events and tasks, pass --on-event and --slots"
                  " to `mesh30k agent attach`", file=sys.stderr, flush=True)
        if not is_subscribed:
            self._prepare = None
        self._start(node, slots)
        self._detached.wait()

    def _start(self, node: Node, slots: int) -> None:
        loop = start_loop()
        if prepare := self._prepare:
            self._listener = Listener(node, defaultdict(lambda: prepare), loop, self._detached)
            self._listener.start(self._action_timeout_s)
        for _ in range(slots):
            threading.Thread(target=self._serve, args=(node, loop), daemon=True).start()

    def _try(self, owner: Node, text: str) -> None:
        done = owner.post(f"/v1/agents/{self.name}/trial", {"input": text}, timeout=None)
        price = Decimal(done["price_uftns"]) / UFTNS_PER_FTNS
        print(f"  trial    {text[:66]}")
        answer = unpack_field(done, "output").decode(errors="replace")
        print(f"  answer   {' '.join(answer.split())[:66]}")
        print(f"  price    {price} FTNS for {done['wall_us'] / 1000:.1f} ms,"
              " not charged")

    def _detach(self, node: Node) -> None:
        was_attached = not self._detached.is_set()
        self._detached.set()
        if self._listener:
            self._listener.stop()
        if was_attached:
            try:
                node.post("/v1/work/detach", {})
            except REQUEST_ERRORS:
                pass

    def _serve(self, node: Node, loop: asyncio.AbstractEventLoop) -> None:
        while not self._detached.is_set():
            try:
                offer = node.post("/v1/work/next?wait_ms=25000", {})
                if offer:
                    Attempt(Call(offer, node), node, loop).run(self._function)
            except REQUEST_ERRORS as error:
                status = error.status if isinstance(error, Refused) else None
                if status == 401:
                    self._detached.set()
                # After a cancelled call (409), the slot is free at once.
                if status != 409:
                    self._detached.wait(RETRY_PAUSE_S)


def agent(
    name: str, *, skill: str = "run", price: str | float | Decimal | None = None,
    spend: str | float | Decimal = 0, slots: int = 1, energy: str = "grid",
    allow: str | Iterable[str] | None = None,
    events_per_hour: int | None = None, action_timeout_s: float = ACTION_TIMEOUT_S,
    description: str | None = None, input_schema: dict[str, object] | None = None,
) -> Callable[[Callable[[Call], object]], Agent]:
    """Decorator that turns a handler into an Agent.

    The handler takes a Call. It returns str or bytes, or yields them to stream;
    any other value is sent as JSON. It may be `async`.

    description: what the agent does, for everyone who may call it. The default is the
        first paragraph of the handler's docstring; "" publishes nothing.
    input_schema: a JSON Schema that tells callers the input's format. It is not enforced.
    skill: "run", "infer" for an agent that OpenAI clients can use, or "review".
    price: FTNS per call, or per 1,000 tokens for "infer". The default is 0.01,
        or 0 in a private mesh.
    spend: the most FTNS that `Call.call` and `Call.run` may cost in total. On a public
        network, `allow` must then name the callers.
    slots: how many calls run at the same time.
    allow: who may call the agent: "anyone", "owner", an account, or a list. The default is
        anyone in a private mesh, and the owner on a public network.
    events_per_hour: the rate limit of `Agent.event`, instead of the node's default.
    action_timeout_s: an event's action fails if it still runs this long after T. An
        `async` action is then cancelled; Python cannot stop a plain one.
    """
    return lambda function: Agent(name, function, skill=skill, price=price, spend=spend,
                                  slots=slots, energy=energy, allow=allow,
                                  description=description, input_schema=input_schema,
                                  events_per_hour=events_per_hour,
                                  action_timeout_s=action_timeout_s)


def wait_listed(owner: Node, names: dict[int, str]) -> bool:
    """Waits until tasks and events can find these agents. A reused id has its old name at first."""
    missing = set(names.items())
    for _ in range(200):
        # A search of the whole mesh returns only the best 10,000 agents, so go cluster by cluster.
        while missing:
            agent_id, name = min(missing)
            missing -= listed_in_cluster_of(owner, agent_id)
            if (agent_id, name) in missing:
                break
        if not missing:
            return True
        time.sleep(0.1)
    return False


def listed_in_cluster_of(owner: Node, agent_id: int) -> set[tuple[int, str]]:
    """Returns the ids and names of the active attached agents in this agent's cluster."""
    placed = owner.get(f"/v1/mesh/agents?agent={agent_id}")
    if not placed:
        return set()
    cluster = placed[0]["cluster"]
    found = owner.get(f"/v1/mesh/find?capability=attached&cluster={cluster}&n=10000")
    return {(row["agent"], row["name"]) for row in found}


def describe(handler: object, given: str | None) -> str | None:
    """Returns `given`, or else as much of the docstring's first paragraph as fits."""
    if given is not None:
        return given or None
    # An object such as functools.partial has only the docstring of its class.
    docstring = inspect.getdoc(handler) if inspect.isroutine(handler) else None
    lines = takewhile(str.strip, (docstring or "").strip().splitlines())
    summary = " ".join(lines).encode(errors="replace")
    return summary[:DESCRIPTION_BYTES_MAX].decode(errors="ignore") or None


def to_uftns(ftns: str | float | Decimal) -> int:
    return int(Decimal(str(ftns)) * UFTNS_PER_FTNS)
