"""A private mesh on loopback, for the scripts in this directory.

To run a script alone: MESH30K=target/debug/mesh30k python3 -B SCRIPT [CHECK...]
"""

import contextlib
import http.client
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

PROGRAM = Path(os.environ["MESH30K"]).resolve()
INSTALLED = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mesh30k/clients"
LLAMA = (INSTALLED / "llama/bin").resolve()
OUTCOME_TIMEOUT_S = 30
REQUEST_TIMEOUT_S = 120
# Below the ports that the kernel gives to outgoing connections, and below those of the Rust tests.
PORTS = iter(random.sample(range(8_100, 9_900), 1_000))


def free_port():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def same(found, wanted):
    assert found == wanted, f"{found!r}, wanted {wanted!r}"


def wait_until(what, look):
    """Returns the first true value of `look()`. A failed assertion counts as false."""
    deadline = time.monotonic() + OUTCOME_TIMEOUT_S
    while True:
        try:
            if found := look():
                return found
        except AssertionError as error:
            found = error
        assert time.monotonic() < deadline, f"timed out waiting until {what}: {found}"
        time.sleep(0.1)


def eventually(what, look, wanted):
    wait_until(what, lambda: same(look(), wanted) or True)


def in_parallel(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


@dataclass
class Answer:
    """A response that was not streamed."""

    status: int
    body: dict
    begun: float
    ended: float

    def ok(self):
        assert self.status == 200 and "error" not in self.body, self
        return self.body

    def text(self):
        return self.ok()["choices"][0]["message"]["content"]

    def is_refused(self, *statuses):
        """Returns whether this is one of these errors, in the format that OpenAI's SDKs read."""
        error = self.body.get("error")
        return self.status in statuses and isinstance(error, dict) and {"message", "type", "code"} <= set(error)


class Client:
    """An application with its own token."""

    def __init__(self, member, name, *options):
        self.member = member
        self.key = member.run("node", "token", "add", name, *options).strip()

    @contextlib.contextmanager
    def open(self, path, body):
        with contextlib.closing(self.member.connect()) as connection:
            headers = {"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"}
            connection.request("POST", f"/openai/v1/{path}", json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def post(self, path, **body):
        begun = time.monotonic()
        with self.open(path, body) as response:
            return Answer(response.status, json.load(response), begun, time.monotonic())

    def chat(self, model, prompt="hi", max_tokens=4):
        return self.post("chat/completions", model=model, messages=[{"role": "user", "content": prompt}], max_tokens=max_tokens)


@contextlib.contextmanager
def asking(clients, model, max_tokens=4):
    """Lets each client repeat a request while the block runs. Yields the list of answers, once the first have arrived."""
    answers = []
    done = threading.Event()

    def repeat(client):
        while not done.is_set():
            answer = client.chat(model, max_tokens=max_tokens)
            answers.append(answer)
            if answer.status != 200:
                done.wait(0.1)

    with ThreadPoolExecutor(len(clients)) as pool:
        threads = [pool.submit(repeat, client) for client in clients]
        try:
            wait_until("the clients get answers", lambda: len(answers) >= len(clients))
            yield answers
        finally:
            done.set()
        for thread in threads:
            thread.result()


@dataclass(frozen=True)
class Server:
    """A running llama-server."""

    model: str
    pid: int

    def variable(self, name):
        variables = Path(f"/proc/{self.pid}/environ").read_text().split("\0")[:-1]
        return dict(variable.split("=", 1) for variable in variables).get(name)


class Member:
    """One user's machine. `variables` are those of its node and its commands."""

    def __init__(self, lab, name, programs, variables):
        self.name = name
        self.home = lab.folder / name
        self.home.mkdir()
        self.log = lab.folder / f"{name}.log"
        self.port = free_port()
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(("MESH30K_", "XDG_"))}
        self.variables |= {f"MESH30K_RESOURCES_BACK_OFF_{when}": "false" for when in ("WHEN_BUSY", "WHEN_HOT", "ON_BATTERY")}
        self.variables |= {"HOME": str(self.home), "PATH": f"{programs}:{os.environ['PATH']}", "no_proxy": "127.0.0.1"}
        # Threads that wait for each other are very slow on a busy machine.
        self.variables |= {"LLAMA_ARG_THREADS": "1", **variables}

    def spawn(self, *arguments, **streams):
        command = [PROGRAM, *map(str, arguments)]
        return subprocess.Popen(command, env=self.variables, cwd=self.home, text=True, stdin=subprocess.DEVNULL, **streams)

    def start(self, *arguments):
        """Starts the node, and waits until it is ready. Without arguments, it starts a stopped node again."""
        with self.log.open("a") as log:
            start = log.tell()
            self.node = self.spawn(*arguments or ["join"], stdout=log, stderr=log)
        wait_until(f"{self.name} is ready", lambda: b"Ctrl-C stops the node" in self.log.read_bytes()[start:])

    def stop(self):
        self.node.terminate()
        try:
            self.node.wait(OUTCOME_TIMEOUT_S)
        finally:
            self.node.kill()

    def attempt(self, *arguments):
        """Runs a command. Returns its exit code, its stdout and its stderr."""
        with self.spawn(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as command:
            try:
                output = command.communicate(timeout=REQUEST_TIMEOUT_S)
            finally:
                command.kill()
        return command.returncode, *output

    def run(self, *arguments):
        code, stdout, stderr = self.attempt(*arguments)
        assert code == 0, f"{arguments} ended with {code} on {self.name}: {stdout}{stderr}"
        return stdout

    def attach(self, lab, url, model, *options):
        """Attaches a model server until the end of the lab."""
        with self.log.open("a") as log:
            agent = self.spawn("agent", "attach", "--server", url, "--model", model, "--no-trial", *options, stdout=log, stderr=log)
        lab.enter_context(agent)
        lab.callback(agent.kill)

    def connect(self):
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=REQUEST_TIMEOUT_S)

    def get(self, path):
        with contextlib.closing(self.connect()) as connection:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.owner_key}"})
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status == 200, f"{path}: {response.status} {text}"
        return text

    def offers(self, model):
        """Returns what each host of a model now says about it."""
        rows = json.loads(self.get("/v1/model-servers?all=true"))
        return [row["model"] for row in rows if row["model"]["id"] == model]

    def states(self, model):
        return [offer["state"] for offer in self.offers(model)]

    def wait_for(self, *models):
        for model in models:
            wait_until(f"{self.name} knows a host of {model}", lambda: self.offers(model))

    def servers(self):
        """Returns the servers that run on this machine, as the kernel sees them."""
        found = set()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/cmdline", errors="replace") as file:
                words = file.read().split("\0")
                if "--alias" in words and any(word.startswith(f"{self.home}/") for word in words):
                    found.add(Server(words[words.index("--alias") + 1], int(pid)))
        return found

    def loaded(self):
        return sorted(server.model for server in self.servers())

    def server(self, model):
        (server,) = (server for server in self.servers() if server.model == model)
        return server

    def limit_memory_to(self, client, model):
        """Restarts the node with memory for one and a half models like `model`."""
        client.chat(model).ok()
        jobs = json.loads(self.get("/v1/jobs"))["jobs"]
        reserved_bytes = max(job["needs"]["memory_bytes"] for job in jobs if job["program"] == model)
        self.run("node", "config", "set", "resources.memory_mib", (reserved_bytes * 3 // 2) >> 20)
        self.stop()
        self.start()
        self.wait_for(model)

    @contextlib.contextmanager
    def watching_servers(self):
        """Yields a set that gains every combination of servers that runs during the block."""
        seen = set()
        done = threading.Event()

        def watch():
            while not done.wait(0.05):
                seen.add(frozenset(self.servers()))

        with ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(watch)
            try:
                yield seen
            finally:
                done.set()
            watcher.result()


class Lab(contextlib.ExitStack):
    """At the end of its block, it stops all members and deletes their files. After a failure, it prints their logs."""

    def __init__(self):
        super().__init__()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="mesh30k-"))).resolve()
        self.members = []
        self.push(self.print_logs)

    def print_logs(self, failure, *_):
        for member in self.members if failure else []:
            print(f"The log of {member.name} ends with:", *member.log.read_text().splitlines()[-30:], sep="\n  ")

    def add(self, name, *options, region="KE", programs=LLAMA, **variables):
        """Starts a member. The first is the founder and the only operator. `programs` has llama-server."""
        command = ["join", self.members[0].run("invite").strip()] if self.members else ["init", "lab"]
        member = Member(self, name, programs, variables)
        self.members.append(member)
        self.callback(member.stop)
        addresses = ["--api-listen", f"127.0.0.1:{member.port}", "--listen", f"/ip4/127.0.0.1/tcp/{free_port()}"]
        member.start(*command, "--name", name, "--region", region, *addresses, *options)
        member.owner_key = member.run("node", "token", "owner").strip()
        return member


def check(*checks):
    """Runs the checks that the command line names, or else all. A failed check does not stop the next."""
    by_name = {function.__name__: function for function in checks}
    failed = []
    for name in sys.argv[1:] or by_name:
        begun = time.monotonic()
        try:
            by_name[name]()
        except Exception:
            traceback.print_exc()
            failed.append(name)
        print(f"{'FAIL' if name in failed else 'ok'} {name} ({time.monotonic() - begun:.1f} s)", flush=True)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
