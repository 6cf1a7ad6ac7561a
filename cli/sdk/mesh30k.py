"""Attach a Python function to the mesh30k node on this machine.

    from mesh30k import agent

    @agent("poet", price="0.05")
    def poet(job):
        return "An ode to " + job.input

    poet.run()

This file needs only the standard library. MESH30K_API selects the node. The
default is the local testnet's first node, or else the joined node.
"""

import base64
import http.client
import json
import os
import sys
import threading
import time
import traceback
from decimal import Decimal
from pathlib import Path

LEASE_MS = 15_000
BEAT_EVERY_S = 0.5
RETRY_PAUSE_S = 0.5
EFFECT_LATE_MAX_S = 1
OUTPUT_BYTES_MAX = 2 << 20
ESCAPED_BYTES_MAX = 3 << 20
_UNREACHABLE = (OSError, http.client.HTTPException)


class Refused(Exception):
    """The node refused the request. `status` is the HTTP status code."""

    def __init__(self, status, detail):
        super().__init__(detail)
        self.status = status


class Fail(Exception):
    """Raise this to fail a job with a reason. With retry, another agent is tried.
    An exit_code from 1 to 255 becomes the exit code of `mesh30k task run`."""

    def __init__(self, reason, retry=False, exit_code=None):
        super().__init__(reason)
        self.retry, self.exit_code = retry, exit_code or None


class Job:
    """A work item. `key` is an idempotency key that stays the same on retries."""

    def __init__(self, offer, post):
        self.lease, self.key = offer["lease"], offer["key"]
        self.kind = offer["kind"]
        #: The input as bytes.
        self.data = _unpack(offer, "input")
        #: The last state passed to `save`, even by an earlier process; initially "".
        self.state = offer["state"]
        #: For events: {"id": ..., "at_us": T by this machine's clock}.
        self.event = offer.get("event")
        #: Set by models: {"prompt_tokens": ..., "completion_tokens": ...}.
        self.usage = None
        #: Set when the job is cancelled or reassigned to another agent.
        self.stopped = threading.Event()
        self._log, self._post = [], post

    @property
    def input(self):
        """The input as text. Raises Fail if it is not UTF-8."""
        try:
            return self.data.decode()
        except UnicodeDecodeError:
            raise Fail("this agent accepts only UTF-8 text as input") from None

    def save(self, state):
        """Saves a string of at most 1 MiB. It is on disk when this returns."""
        try:
            self._post(f"/v1/work/{self.lease}/state", {"state": state})
        except (Refused, *_UNREACHABLE) as error:
            raise Fail(f"cannot save the agent's state: {error}", retry=True) from None
        self.state = state

    def progress(self, text):
        """Logs to `mesh30k agent logs`. Raises Fail if the job was cancelled."""
        if self.stopped.is_set():
            raise Fail("the work was cancelled", retry=True)
        self._log.append(str(text))


class Agent:
    """A function from a Job to str or bytes, with its skill, price and slot count.
    `allow` says who may call it: "anyone", "owner", an account, or a list.
    The default price is 0.01 FTNS, or 0 in a private mesh."""

    def __init__(self, name, function, skill="run", price=None, slots=1,
                 energy="grid", allow="anyone"):
        self.name, self._function, self._price = name, function, price
        self._declaration = {
            "name": name, "skill": skill, "slots": slots, "energy": energy,
            "lease_ms": LEASE_MS,
            "allow": [allow] if isinstance(allow, str) else list(allow),
        }
        self._node = self._owner = self._token = None
        self._detached = threading.Event()
        self._prepare = self._rehearsed = None

    def event(self, prepare):
        """Registers `prepare` as the event handler. It runs before the target time
        T. If it returns (answer, effect), effect() runs at T unless cancelled."""
        self._prepare = prepare
        return prepare

    def run(self, trial="Say hello in five words."):
        """Attaches, runs `trial` unless it is None, and serves until Ctrl-C."""
        if "MESH30K_WORK_TOKEN" in os.environ:
            return self._run_resident()
        try:
            self._node, self._owner = _find_node()
            declared = {**self._declaration, "price_uftns": self._price_uftns()}
            attached = self._as_owner("/v1/agents", declared)
            self._token = attached["token"]
            for _ in range(self._declaration["slots"]):
                threading.Thread(target=self._serve, daemon=True).start()
            print(f"{self.name}@{attached['owner']} is agent {attached['agent']}",
                  flush=True)
            self._wait_listed(attached["agent"])
            if trial is not None:
                self._try(trial)
                self._rehearse(trial, attached["agent"])
            print(f"{self.name} is ready until Ctrl-C.", flush=True)
            self._detached.wait()
        except KeyboardInterrupt:
            pass
        except (Refused, *_UNREACHABLE) as error:
            raise SystemExit(f"{self.name}: {error}") from None
        finally:
            self._detach()

    def _price_uftns(self):
        if self._price is not None:
            return int(Decimal(str(self._price)) * 1_000_000)
        status = _request(self._node, "GET", "/v1/status", self._owner)
        return 0 if status["kind"] == "private" else 10_000

    def _run_resident(self):
        """Serves an agent that `mesh30k agent attach --resident` has attached."""
        if self._price is not None or self._declaration["allow"] != ["anyone"]:
            print(f"{self.name}: a resident agent ignores the options of @agent;"
                  " pass --price and --allow to `mesh30k agent attach`",
                  file=sys.stderr, flush=True)
        self._node = os.environ["MESH30K_API"].split("://")[-1]
        self._token = os.environ["MESH30K_WORK_TOKEN"]
        for _ in range(int(os.environ["MESH30K_WORK_SLOTS"])):
            threading.Thread(target=self._serve, daemon=True).start()
        self._detached.wait()

    def _wait_listed(self, number):
        path = "/v1/mesh/find?capability=attached&n=10000"
        for _ in range(200):
            found = _request(self._node, "GET", path, self._owner)
            if any((a["agent"], a["name"]) == (number, self.name) for a in found):
                return
            time.sleep(0.1)

    def _try(self, text):
        done = self._as_owner(f"/v1/agents/{self.name}/trial", {"input": text})
        price = Decimal(done["price_uftns"]) / 1_000_000
        print(f"  trial    {text[:66]}")
        answer = _unpack(done, "output").decode(errors="replace")
        print(f"  answer   {' '.join(answer.split())[:66]}")
        print(f"  price    {price} FTNS for {done['wall_us'] / 1000:.1f} ms,"
              " not charged")

    def _rehearse(self, text, number):
        """Runs a trial event with only this agent, without calling its effect."""
        self._rehearsed = text
        try:
            asked = {"question": text, "agents": [number]}
            report = self._as_owner("/v1/councils/own", asked)
            path = f"/v1/councils/{report['council']}?wait_ms=20000"
            while not report["complete"]:
                report = _request(self._node, "GET", path, self._owner)
            me = report["members"][0]
            said = "no answer at T" if me["state"] != "revealed" else (
                f"ready {-me['ready_us'] // 1000:,} ms before T,"
                f" released {me['revealed_us'] / 1000:.2f} ms after it")
        except Refused as error:
            said = error
        self._rehearsed = None
        print(f"  event    {said}")

    def _detach(self):
        if self._token and not self._detached.is_set():
            self._detached.set()
            try:
                self._post("/v1/work/detach", {})
            except (Refused, *_UNREACHABLE):
                pass

    def _serve(self):
        while not self._detached.is_set():
            try:
                offer = self._post("/v1/work/next?wait_ms=25000", {})
                if offer:
                    self._hold(Job(offer, self._post))
            except (Refused, *_UNREACHABLE) as error:
                if getattr(error, "status", None) == 401:
                    self._detached.set()
                self._detached.wait(RETRY_PAUSE_S)

    def _hold(self, job):
        # Renew the lease on a separate thread, so a busy worker does not look dead.
        threading.Thread(target=self._renew, args=(job,), daemon=True).start()
        try:
            self._work(job)
        finally:
            job.stopped.set()

    def _work(self, job):
        try:
            output, effect = self._answer(job)
            verb, body = "done", {**_pack(output), "usage": job.usage}
        except Fail as failure:
            verb, body = "fail", {"reason": str(failure), "retry": failure.retry,
                                  "exit_code": failure.exit_code}
        except (Exception, SystemExit) as error:
            # The traceback goes to the owner only, not to the requester.
            # It may quote untrusted input, so strip control characters.
            trace = "".join(c if c.isprintable() or c == "\n" else " "
                            for c in traceback.format_exc()[-8192:])
            sys.stderr.write(trace)
            job._log.append(trace)
            verb, body = "fail", {"reason": f"the agent raised {type(error).__name__}"}
        if job._log:
            self._beat(job)
        if verb == "done" and effect:
            # The slot is free for other work until T.
            args = (job, body, effect)
            threading.Thread(target=self._act, args=args, daemon=True).start()
            return
        try:
            self._post(f"/v1/work/{job.lease}/{verb}", body)
        except (Refused, ConnectionError) as error:
            reason = f"the node did not accept the result: {error}"
            self._post(f"/v1/work/{job.lease}/fail", {"reason": reason})

    def _answer(self, job):
        if not (job.event and self._prepare):
            return self._function(job), None
        is_rehearsal = job.input == self._rehearsed
        made = self._prepare(job)
        output, effect = made if isinstance(made, tuple) else (made, None)
        return output, None if is_rehearsal else effect

    def _act(self, job, body, effect):
        try:
            cue = self._post(f"/v1/work/{job.lease}/ready", body, timeout=None)
        except (Refused, *_UNREACHABLE):
            return
        time.sleep(max(0, cue["at_us"] / 1e6 - time.time()))
        # A program that was suspended across T must not act when it wakes.
        if time.time() - cue["at_us"] / 1e6 < EFFECT_LATE_MAX_S:
            effect()

    def _renew(self, job):
        renewed = time.monotonic()
        while not job.stopped.wait(BEAT_EVERY_S):
            if self._beat(job):
                renewed = time.monotonic()
            elif time.monotonic() - renewed >= LEASE_MS / 1000:
                job.stopped.set()

    def _beat(self, job):
        lines, job._log = job._log, []
        log = "\n".join(lines)[-8192:]
        try:
            self._post(f"/v1/work/{job.lease}/heartbeat", {"log": log}, timeout=5)
            return True
        except (Refused, *_UNREACHABLE) as error:
            if getattr(error, "status", None) in (401, 409):
                job.stopped.set()
            return False

    def _post(self, path, body, timeout=30):
        return _request(self._node, "POST", path, self._token, body, timeout)

    def _as_owner(self, path, body):
        return _request(self._node, "POST", path, self._owner, body, None)


def agent(name, **terms):
    """Decorator that turns a function into an Agent; `terms` are passed to Agent."""
    return lambda function: Agent(name, function, **terms)


def _pack(output):
    """Returns the JSON field for an output: text if it fits, and otherwise Base64."""
    if not isinstance(output, (str, bytes, bytearray)):
        output = json.dumps(output)
    data = output.encode() if isinstance(output, str) else output
    if len(data) > OUTPUT_BYTES_MAX:
        raise Fail(f"the output has {len(data)} bytes; the limit is {OUTPUT_BYTES_MAX}")
    if isinstance(output, str) and len(json.dumps(output)) <= ESCAPED_BYTES_MAX:
        return {"output": output}
    return {"output_base64": base64.b64encode(data).decode()}


def _unpack(body, field):
    if field in body:
        return body[field].encode()
    return base64.b64decode(body[f"{field}_base64"])


def _request(node, method, path, token="", body=None, timeout=30):
    connection = http.client.HTTPConnection(node, timeout=timeout)
    headers = {"Authorization": f"Bearer {token}",
               "Content-Type": "application/json"}
    try:
        data = None if body is None else json.dumps(body).encode()
        connection.request(method, path, data, headers)
        response = connection.getresponse()
        answer = json.load(response)
    except ValueError as error:
        raise OSError(f"the server at {node} is not a mesh30k node") from error
    finally:
        connection.close()
    if response.status >= 400:
        raise Refused(response.status, answer.get("detail"))
    return answer


def _find_node():
    """Returns the node's host and port, and its owner token."""
    data = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share"
    files = (Path(data, "mesh30k", n) for n in ("testnet.json", "joined.json"))
    known = (json.loads(f.read_text())["api"] for f in files if f.exists())
    named = os.environ.get("MESH30K_API")
    for address in [named] if named else known:
        node = address.split("://")[-1].rstrip("/")
        try:
            folder = _request(node, "GET", "/v1/owner")["directory"]
        except _UNREACHABLE:
            continue
        # The reply may name another node's directory, so use the token's address.
        owner = json.loads(Path(folder, "owner.token").read_text())
        return owner["api"], owner["token"]
    raise OSError("no node is running; start one with `mesh30k join` or"
                  " `mesh30k testnet up`, or set MESH30K_API")
