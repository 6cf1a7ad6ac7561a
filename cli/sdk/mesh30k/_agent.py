# Attaches a handler to the node, and polls for its jobs.

from __future__ import annotations

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import TypeVar

from ._attempt import LEASE_MS, Attempt
from ._errors import Refused
from ._job import Job
from ._node import REQUEST_ERRORS, Node, address_of, find_node, unpack_field

RETRY_PAUSE_S = 0.5
UFTNS_PER_FTNS = 1_000_000
PUBLIC_PRICE_UFTNS = 10_000
Handler = TypeVar("Handler", bound=Callable[[Job], object])


class Agent:
    """A handler, with the terms on which it works. See `agent` for the arguments."""

    def __init__(
        self, name: str, function: Callable[[Job], object], *, skill: str = "run",
        price: str | float | Decimal | None = None, spend: str | float | Decimal = 0,
        slots: int = 1, energy: str = "grid", allow: str | Iterable[str] = "anyone",
    ) -> None:
        self.name, self._function, self._slots = name, function, slots
        self._price_uftns = None if price is None else to_uftns(price)
        self._spend_uftns = to_uftns(spend)
        self._allow = [allow] if isinstance(allow, str) else list(allow)
        self._declaration = {
            "name": name, "skill": skill, "slots": slots, "energy": energy,
            "lease_ms": LEASE_MS, "allow": self._allow, "spend_uftns": self._spend_uftns,
        }
        self._detached = threading.Event()
        self._prepare: Callable[[Job], object] | None = None
        self._rehearsed: bytes | None = None

    def event(self, prepare: Handler) -> Handler:
        """Registers `prepare` as the event handler. It runs before the target time
        T. If it returns (answer, effect), effect() runs at T unless cancelled."""
        self._prepare = prepare
        return prepare

    def run(self, trial: str | None = "Say hello in five words.") -> None:
        """Attaches, runs `trial` unless it is None, and serves until Ctrl-C."""
        if "MESH30K_WORK_TOKEN" in os.environ:
            return self._run_resident()
        node = None
        try:
            owner = find_node()
            declared = {**self._declaration, "price_uftns": self._price_at(owner)}
            attached = owner.post("/v1/agents", declared, timeout=None)
            node = Node(owner.address, attached["token"], owner.uid)
            self._start(node, self._slots)
            print(f"{self.name}@{attached['owner']} is agent {attached['agent']}",
                  flush=True)
            self._wait_listed(owner, attached["agent"])
            if trial is not None:
                self._try(owner, trial)
                self._rehearse(owner, trial, attached["agent"])
            print(f"{self.name} is ready until Ctrl-C.", flush=True)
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

    def _run_resident(self) -> None:
        """Serves an agent that `mesh30k agent attach --resident` has attached."""
        if self._price_uftns is not None or self._spend_uftns or self._allow != ["anyone"]:
            print(f"{self.name}: a resident agent ignores the options of @agent;"
                  " pass --price, --spend and --allow to `mesh30k agent attach`",
                  file=sys.stderr, flush=True)
        node = Node(address_of(os.environ["MESH30K_API"]), os.environ["MESH30K_WORK_TOKEN"])
        self._start(node, int(os.environ["MESH30K_WORK_SLOTS"]))
        self._detached.wait()

    def _start(self, node: Node, slots: int) -> None:
        # All jobs share one loop, so that they can share clients and locks.
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()
        for _ in range(slots):
            threading.Thread(target=self._serve, args=(node, loop), daemon=True).start()

    def _wait_listed(self, owner: Node, number: int) -> None:
        for _ in range(200):
            found = owner.get("/v1/mesh/find?capability=attached&n=10000")
            if any((a["agent"], a["name"]) == (number, self.name) for a in found):
                return
            time.sleep(0.1)

    def _try(self, owner: Node, text: str) -> None:
        done = owner.post(f"/v1/agents/{self.name}/trial", {"input": text}, timeout=None)
        price = Decimal(done["price_uftns"]) / UFTNS_PER_FTNS
        print(f"  trial    {text[:66]}")
        answer = unpack_field(done, "output").decode(errors="replace")
        print(f"  answer   {' '.join(answer.split())[:66]}")
        print(f"  price    {price} FTNS for {done['wall_us'] / 1000:.1f} ms,"
              " not charged")

    def _rehearse(self, owner: Node, text: str, number: int) -> None:
        """Runs a trial event with only this agent, without calling its effect."""
        self._rehearsed = text.encode()
        try:
            asked = {"question": text, "agents": [number]}
            report = owner.post("/v1/councils/own", asked, timeout=None)
            while not report["complete"]:
                report = owner.get(f"/v1/councils/{report['council']}?wait_ms=20000")
            me = report["members"][0]
            said = "no answer at T" if me["state"] != "revealed" else (
                f"ready {-me['ready_us'] // 1000:,} ms before T,"
                f" released {me['revealed_us'] / 1000:.2f} ms after it")
        except Refused as error:
            said = str(error)
        self._rehearsed = None
        print(f"  event    {said}")

    def _detach(self, node: Node) -> None:
        if not self._detached.is_set():
            self._detached.set()
            try:
                node.post("/v1/work/detach", {})
            except REQUEST_ERRORS:
                pass

    def _serve(self, node: Node, loop: asyncio.AbstractEventLoop) -> None:
        while not self._detached.is_set():
            try:
                offer = node.post("/v1/work/next?wait_ms=25000", {})
                if not offer:
                    continue
                job = Job(offer, node)
                attempt = Attempt(job, node, loop)
                if job.event and self._prepare:
                    attempt.prepare(self._prepare, may_act=job.data != self._rehearsed)
                else:
                    attempt.run(self._function)
            except REQUEST_ERRORS as error:
                status = error.status if isinstance(error, Refused) else None
                if status == 401:
                    self._detached.set()
                # After a cancelled job (409), the slot is free at once.
                if status != 409:
                    self._detached.wait(RETRY_PAUSE_S)


def agent(
    name: str, *, skill: str = "run", price: str | float | Decimal | None = None,
    spend: str | float | Decimal = 0, slots: int = 1, energy: str = "grid",
    allow: str | Iterable[str] = "anyone",
) -> Callable[[Callable[[Job], object]], Agent]:
    """Decorator that turns a handler into an Agent.

    The handler takes a Job. It returns str or bytes, or yields them to stream;
    any other value is sent as JSON. It may be `async`.

    skill: "run", "infer" for an agent that OpenAI clients can use, or "review".
    price: FTNS per job, or per 1,000 tokens for "infer". The default is 0.01,
        or 0 in a private mesh.
    spend: the most FTNS that `Job.call` and `Job.run` may cost in total.
    slots: how many jobs run at the same time.
    allow: who may call the agent: "anyone", "owner", an account, or a list.
    """
    return lambda function: Agent(name, function, skill=skill, price=price, spend=spend,
                                  slots=slots, energy=energy, allow=allow)


def to_uftns(ftns: str | float | Decimal) -> int:
    return int(Decimal(str(ftns)) * UFTNS_PER_FTNS)
