"""The Python SDK's side of events and start barriers, against a scripted node.

It imports the single file of `mesh30k agent sdk`, which also exposes the internals.
"""

import asyncio
import json
import queue
import threading
import unittest
from unittest.mock import patch
from urllib.parse import parse_qsl

from mesh30k import OPEN_EVENTS_MAX, Attempt, Call, Conflict, Listener, Refuse, Refused
from mesh30k import REPORTS_PER_REQUEST_MAX, start_loop, wait_listed, wall_us

WAIT_S = 30
LOOP = start_loop()


def window(in_us=50_000, length_us=WAIT_S * 1_000_000):
    at_us = wall_us() + in_us
    return {"at_us": at_us, "not_after_us": at_us + length_us}


def raising(error):
    def function(*_):
        raise error
    return function


class EventNode:
    """Serves one listener, whose agents are numbered from 0."""

    def __init__(self, *handlers, timeout_s=600):
        self.agents = list(range(len(handlers)))
        self.answers = queue.SimpleQueue()
        self.reports = {}
        self.requests = []
        self.report_errors = []
        self.changed = threading.Condition()
        Listener(self, dict(enumerate(handlers)), LOOP, threading.Event()).start(timeout_s)

    def post(self, path, body):
        if "next" in path:
            answer = self.answers.get()
            if isinstance(answer, Exception):
                raise answer
            return {"notices": answer}
        if self.report_errors:
            raise self.report_errors.pop()
        with self.changed:
            self.requests.append((wall_us(), body["reports"]))
            self.reports.update({(it["event"], it["agent"]): it for it in body["reports"]})
            self.changed.notify_all()

    def tell(self, *kinds, event="e", **fields):
        notice = {"seq": 1, "event": event, "agents": self.agents, "input_base64": "/w==",
                  **window(), **fields}
        self.answers.put([{**notice, "kind": kind} for kind in kinds])
        return notice["at_us"]

    def expect(self, *states, event="e"):
        def rows():
            return [self.reports.get((event, agent), {}) for agent in self.agents]

        with self.changed:
            assert self.changed.wait_for(
                lambda: tuple(row.get("state") for row in rows()) == states, WAIT_S), rows()
            return rows()

    def prepared(self):
        self.tell("prepare")
        self.expect(*["ready"] * len(self.agents))
        return self


class Events(unittest.TestCase):
    def setUp(self):
        self.log = []
        self.released = threading.Event()
        self.addCleanup(self.released.set)

    def plain(self, _event):
        return lambda: self.log.append(wall_us())

    async def asynchronous(self, _event):
        return self.log_async

    async def log_async(self):
        self.log.append(wall_us())

    def test_hung_actions_time_out(self):
        cancelled = threading.Event()

        async def hang():
            try:
                await asyncio.sleep(10 * WAIT_S)
            finally:
                cancelled.set()

        node = EventNode(lambda _: self.released.wait, lambda _: hang, timeout_s=0.1).prepared()
        node.tell("go")
        for row in node.expect("failed", "failed"):
            self.assertIn("within 0.1 s", row["text"])
            self.assertIn("started_us", row)
        self.assertTrue(cancelled.wait(WAIT_S))

    def test_actions_run_once_and_never_early(self):
        kinds = [self.plain, self.asynchronous, lambda _: lambda: self.log_async()]
        node = EventNode(*kinds * 200).prepared()
        at_us = node.tell("go", "prepare", "go")
        reported = sorted(row["started_us"] for row in node.expect(*["done"] * 600))
        self.assertEqual(len(self.log), 600)
        for started_us, logged_us in zip(reported, sorted(self.log)):
            self.assertTrue(at_us <= started_us <= logged_us)

    def test_a_full_host_reports_in_one_request_after_its_actions(self):
        node = EventNode(*[self.plain] * 3_200).prepared()
        node.requests.clear()
        with patch("mesh30k.QUIET_AFTER_US", 2_000_000):
            node.tell("go")
            node.expect(*["done"] * 3_200)
        [(sent_us, reports)] = node.requests
        self.assertEqual((len(reports), len(self.log)), (3_200, 3_200))
        self.assertLess(max(self.log), sent_us)

    def test_action_that_outlasts_the_first_report_is_reported_again(self):
        node = EventNode(lambda _: self.released.wait, self.plain).prepared()
        node.tell("go")
        node.expect("started", "done")
        self.released.set()
        node.expect("done", "done")

    def test_longest_reasons_fit_a_request(self):
        for letter in "\x01\U0001F600\ud800":
            node = EventNode(raising(Refuse(letter * 500)))
            node.tell("prepare", event="e" * 32)
            [row] = node.expect("refused", event="e" * 32)
            row.update(agent=2**64 - 1, started_us=wall_us())
            self.assertLess(len(json.dumps([row] * REPORTS_PER_REQUEST_MAX)), 4 << 20)

    def test_hanging_agents_do_not_block_others(self):
        node = EventNode(lambda _: self.released.wait(),
                         *[lambda _: self.released.wait] * 50, self.plain)
        node.tell("prepare")
        node.expect(None, *["ready"] * 51)
        node.tell("go")
        node.expect(None, *["started"] * 50, "done")

    def test_late_or_cancelled_agent_does_not_act(self):
        for kinds, times, state in [(["go"], window(-2_000_000, 1_000_000), "woke_late"),
                                    (["go", "cancel"], window(-1), "cancelled")]:
            node = EventNode(self.plain, self.asynchronous).prepared()
            node.tell(*kinds, **times)
            self.assertFalse(any("started_us" in row for row in node.expect(state, state)))
        self.assertEqual(self.log, [])

    def test_cancel_can_follow_go(self):
        node = EventNode(self.plain, self.asynchronous).prepared()
        node.tell("go", **window(1_500_000))
        node.tell("cancel")
        node.expect("cancelled", "cancelled")
        self.assertEqual(self.log, [])

    def test_failures_have_reasons(self):
        node = EventNode(raising(Refuse("no")), raising(Conflict("in use")),
                         lambda event: event.text, lambda _: ("answer", print),
                         lambda _: raising(SystemExit("secret")), self.plain)
        declined = ["refused", "conflict", "refused", "failed"]
        node.tell("prepare")
        node.expect(*declined, "ready", "ready")
        node.tell("go")
        rows = node.expect(*declined, "failed", "done")
        self.assertEqual(rows[1]["text"], "in use")
        self.assertEqual(rows[4]["text"], "the agent raised SystemExit")
        self.assertEqual(["started_us" in row for row in rows], [False] * 4 + [True] * 2)

    def test_only_a_context_switch_needs_no_action(self):
        node = EventNode(lambda _: None)
        node.tell("prepare", event="plain")
        self.assertIn("returned None", node.expect("failed", event="plain")[0]["text"])
        node.tell("prepare", context="/context")
        node.expect("ready")
        node.tell("go")
        node.expect("done")

    def test_requests_are_retried(self):
        node = EventNode(self.plain).prepared()
        node.report_errors.append(Refused(503, "starting"))
        node.answers.put(ConnectionResetError())
        node.tell("go")
        node.expect("done")

    def test_open_events_are_bounded(self):
        node = EventNode(self.plain)
        for number in range(OPEN_EVENTS_MAX + 1):
            node.tell("prepare", event=str(number), **window(60_000_000))
            node.expect("ready" if number < OPEN_EVENTS_MAX else "refused", event=str(number))


class StartBarrier(unittest.TestCase):
    def run_call(self, *answers):
        """Runs a call whose `ready` requests get these answers. Returns what happened."""
        self.answers = list(answers)
        self.steps = {}
        offer = {"lease": "l", "key": "k", "kind": "task", "input": "", "state": ""}
        call = Call({**offer, "has_barrier": True}, self)
        Attempt(call, self, LOOP).run(lambda _: self.steps.update(ran=wall_us()))
        return [step for step in self.steps if step != "heartbeat"]

    def post(self, path, body, _timeout):
        if "ready" not in path:
            return self.steps.update({path.split("/")[-1]: body})
        if isinstance(answer := self.answers.pop(0), Exception):
            raise answer
        return answer

    def test_start_is_reported_before_the_result(self):
        times = window()
        self.assertEqual(self.run_call(None, times)[2:], ["done"])
        started_us = self.steps["started"]["started_us"]
        self.assertTrue(times["at_us"] <= started_us <= self.steps["ran"])

    def test_late_or_cancelled_call_does_not_start(self):
        for answer in [window(-2_000_000, 1_000_000), Refused(409, "cancelled")]:
            self.assertEqual(self.run_call(answer), ["fail"])


class Listing(unittest.TestCase):
    ROWS = [{"agent": it, "name": "a", "cluster": f"0-{it // 100}"} for it in range(12_000)]

    def get(self, path):
        query = dict(parse_qsl(path.partition("?")[2]))
        rows = self.ROWS
        for key in query.keys() & {"agent", "cluster"}:
            rows = [row for row in rows if str(row[key]) == query[key]]
        return rows[:10_000]

    def test_agents_beyond_the_search_limit_are_found(self):
        self.assertTrue(wait_listed(self, dict.fromkeys(range(9_000, 12_000), "a")))

    def test_old_name_or_unknown_id_is_not_listed(self):
        with patch("time.sleep"):
            self.assertFalse(wait_listed(self, {0: "a", 1: "renamed"}))
            self.assertFalse(wait_listed(self, {12_000: "a"}))


if __name__ == "__main__":
    unittest.main()
