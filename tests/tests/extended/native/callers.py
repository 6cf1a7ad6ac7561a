"""Prints which caller can use which resource, as the table in docs/SECURITY.md. callers.rs runs this.

The arguments are the URL of this node, and the URL and the owner token of the member Ben. A cell is `yes` if any way
to the resource works. All refusals go to stderr.
"""

import json
import os
import secrets
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

NODE, BEN, BENS_TOKEN = sys.argv[1:]
# A WASI command that does nothing.
MODULE = bytes.fromhex("0061736d01000000010401600000030201000503010001071302066d656d6f72790200065f737461727400000a040102000b")
QUESTION = [{"role": "user", "content": "Hi"}]
UPGRADE = {"Connection": "upgrade", "Upgrade": "mesh30k-tunnel"}


class Refused(Exception):
    pass


def mesh(line, **variables):
    done = subprocess.run(["sh", "-c", f"mesh30k {line}"], env={**os.environ, **variables}, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout.strip()


def until(check):
    deadline = time.monotonic() + 60
    while not (found := check()):
        assert time.monotonic() < deadline, f"timeout at line {check.__code__.co_firstlineno}"
        time.sleep(0.05)
    return found


class Client:
    """A caller with a bearer token."""

    lease = {}

    def __init__(self, token, base=NODE):
        self.token, self.base = token, base

    def exchange(self, path, body, headers):
        request = urllib.request.Request(self.base + path, body, {"Authorization": f"Bearer {self.token}", **headers})
        try:
            response = urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        return response.status, "" if response.status == 101 else response.read().decode()

    def send(self, path, body=None, headers={}):
        kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        status, text = self.exchange(path, data, {"Content-Type": kind, **headers})
        if status >= 300:
            raise Refused(f"{path}: {status} {text}")
        return text

    def json(self, path, body=None):
        return json.loads(self.send(path, body))

    def open_tunnel(self, task, query=""):
        self.send(f"/v1/tasks/{task}/parts/0/tunnel{query}", {"shell": {"args": ["true"]}}, UPGRADE)


class Member(Client):
    """Ben's owner, whose requests go through his node to this one."""

    def __init__(self):
        self.node = owner.json("/v1/status")["node"]
        super().__init__(BENS_TOKEN, f"{BEN}/v1/via/{self.node}")

    def open_tunnel(self, task):
        Client(BENS_TOKEN, BEN).open_tunnel(task, f"?via={self.node}")


class Job(Client):
    """A job on Ben's machine, which relays each request to its gateway. It even has the owner token."""

    RELAY = """
import http.client, json, os, sys, urllib.parse
for line in sys.stdin:
    path, body, headers = json.loads(line)
    gateway = http.client.HTTPConnection(urllib.parse.urlsplit(os.environ["OPENAI_BASE_URL"]).netloc)
    gateway.request("GET" if body is None else "POST", path, body, headers)
    response = gateway.getresponse()
    print(json.dumps([response.status, response.read().decode()]), flush=True)
"""

    def __init__(self):
        super().__init__(owner.token)
        task = mesh("run --host ben --models --detach -- sleep 600")
        shell = ["mesh30k", "task", "shell", task, "--", "python3", "-c", self.RELAY]
        self.relay = subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def exchange(self, path, body, headers):
        request = [path, body and body.decode("latin-1"), {"Authorization": f"Bearer {self.token}", **headers}]
        print(json.dumps(request), file=self.relay.stdin, flush=True)
        return json.loads(self.relay.stdout.readline())


def attach(name, **fields):
    declaration = {"name": name, "skill": "run", "price_uftns": 0, "slots": 1, "lease_ms": 600_000, "energy": "grid", **fields}
    return Client(owner.json("/v1/agents", declaration)["token"])


def next_call(agent):
    return agent.json("/v1/work/next?wait_ms=30000", {})


def serve(agent):
    def answer_calls():
        while True:
            if call := next_call(agent):
                agent.send(f"/v1/work/{call['lease']}/done", {"output": '{"pass": true}'})

    threading.Thread(target=answer_calls, daemon=True).start()


def working_agent():
    """Returns an agent that holds a call, and so may make its own."""
    agent = attach("worker")
    threading.Thread(target=mesh, args=["run worker --detach --text work"], daemon=True).start()
    agent.lease = {"lease": until(lambda: next_call(agent))["lease"]}
    return agent


def submit(caller, program, stdin, **options):
    spec = {"id": secrets.token_hex(32), "label": "", "program": program, "parts": [{"stdin": stdin}], "options": options}
    return caller.json("/v1/tasks", spec)["id"]


def status(task):
    return owner.json(f"/v1/tasks/{task}")


def require_success(task):
    until(lambda: status(task)["ended"])
    if status(task)["state"] != "done":
        raise Refused(status(task)["reason"])


def running_job(**variables):
    task = mesh("run --local --detach --mount .env -- sh -c 'echo x >written; sleep 600'", **variables)
    until(lambda: "written" in subprocess.run(["mesh30k", "task", "files", task], capture_output=True, text=True).stdout)
    return status(task)["id"]


def cancelled(task):
    owner.send(f"/v1/tasks/{task}/cancel", {})
    until(lambda: status(task)["is_settled"])
    return task


# Each way raises `Refused` unless it works.


def chat(model, **options):
    return lambda caller: caller.send("/openai/v1/chat/completions", {"model": model, "messages": QUESTION, "mesh30k": options})


def ask(model):
    return lambda caller: caller.send("/v1/ask", {"model": model, "question": "Hi", "max_cost_uftns": 0})


def call(agent, text="Hi"):
    return lambda caller: require_success(caller.json("/v1/calls", {"agent": agent, "input": text, **caller.lease})["id"])


def task_for(agent, text="Hi"):
    return lambda caller: require_success(submit(caller, {"agent": {"name": agent}}, caller.json("/v1/blobs", text.encode())))


def model_ways(name):
    return [chat(name), ask(name), call(name), task_for(name)]


def agent_ways(name, text="Hi"):
    return [call(name, text), task_for(name, text)]


def checker_ways(name):
    return [chat("shared", checks=[{"block": {"agent": name}}])]


def get(path):
    return lambda caller: caller.send(path)


def conversation_ways(creator, name):
    creator.send(f"/v1/conversations/{name}", {"partners": [{"kind": "model", "name": "shared"}]})
    creator.send(f"/v1/conversations/{name}/pin", {"fact": "canary"})
    row = creator.json(f"/v1/conversations/{name}")

    def continue_it(caller):
        turns = creator.json(f"/v1/conversations/{name}")["turns"]
        chat("shared", conversation=name)(caller)
        if creator.json(f"/v1/conversations/{name}")["turns"] == turns:
            raise Refused("the caller has got its own conversation")

    return [get(f"/v1/conversations/{row['id']}/transcript"), continue_it]


def wasi_task(caller, stdin=None, **options):
    program = {"wasm": {"module": caller.json("/v1/blobs", MODULE), "args": ["nothing"]}}
    return submit(caller, program, stdin or caller.json("/v1/blobs", secrets.token_bytes(8)), **options)


def retry(task, **fields):
    def way(caller):
        caller.send(f"/v1/tasks/{task}/retry", fields)
        cancelled(task)

    return way


def works(way, name, caller):
    try:
        way(caller)
    except Refused as refusal:
        print(f"{name}: {refusal}", file=sys.stderr)
        return False
    return True


owner = Client(mesh("node token owner"))
other = Client(mesh("node token add other --jobs"))
callers = {
    "owner": owner,
    "login": Client(owner.json("/v1/logins", {})["token"]),
    "token": Client(mesh("node token add guest --jobs")),
    "agent": working_agent(),
    "member": Member(),
    "job": Job(),
}

serve(attach("public"))
serve(attach("private", allow=["owner"]))
serve(attach("shop", tools=[{"name": "buy", "input_schema": {"type": "object"}}]))
Path(".env").write_text("canary")
owners_job = running_job()
others_job = running_job(MESH30K_API=NODE, MESH30K_API_TOKEN=other.token)
owners_upload = owner.json("/v1/blobs", b"canary")
# These two wait for a job that does not end, so a retry always has something to run.
waiting_task = cancelled(wasi_task(owner, after=[owners_job]))
waiting_job = cancelled(mesh(f"run --models --detach --after {owners_job} -- true"))

resources = {
    "A model that allows anyone": model_ways("shared"),
    "A model with `--allow owner`": model_ways("diary"),
    "An agent that allows anyone": agent_ways("public"),
    "An agent with `--allow owner`": agent_ways("private"),
    "A checking agent that allows anyone": checker_ways("public"),
    "A checking agent with `--allow owner`": checker_ways("private"),
    "A tool of an MCP server": agent_ways("shop", '{"tool": "buy", "arguments": {}}'),
    "A conversation of the owner": conversation_ways(owner, "mine"),
    "A conversation of another token": conversation_ways(other, "theirs"),
    "Its own upload, as a task's input": [wasi_task],
    "An upload of the owner, as a task's input": [lambda caller: wasi_task(caller, owners_upload)],
    "The status of a task of the owner": [get(f"/v1/tasks/{owners_job}"), get(f"/v1/calls/{owners_job}")],
    "The status of a task of another token": [get(f"/v1/tasks/{others_job}"), get(f"/v1/calls/{others_job}")],
    "A file that a running job of the owner has written": [get(f"/v1/tasks/{owners_job}/parts/0/file?path=written")],
    "An unchanged input of that job, with `task files`": [get(f"/v1/tasks/{owners_job}/parts/0/file?path=.env")],
    "A tunnel to a job of the owner": [lambda caller: caller.open_tunnel(owners_job)],
    "A tunnel to a job of another token": [lambda caller: caller.open_tunnel(others_job)],
    "A task of the owner, with `--after`": [lambda caller: wasi_task(caller, after=[owners_job])],
    "An unchanged retry of a WASI task of the owner": [retry(waiting_task)],
    "A retry of that task with a higher `--max-cost`": [retry(waiting_task, max_cost_uftns=20_000_000)],
    "A retry of a job of the owner with `--models`": [retry(waiting_job)],
}

print("| resource |", " | ".join(callers), "|")
for resource, ways in resources.items():
    print(f"== {resource}", file=sys.stderr)
    cells = ["yes" if any(works(way, name, caller) for way in ways) else "no" for name, caller in callers.items()]
    print(f"| {resource} |", " | ".join(cells), "|", flush=True)
