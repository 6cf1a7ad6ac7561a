"""Plans call notes_server.py, and an assistant on the official MCP client proposes them. tools.rs runs this."""

import asyncio
import json
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from mcp import Client, StdioServerParameters

ADD = {"tool": "notes_add", "arguments": {"text": "direct"}}


def mesh(*words, fails=False):
    done = subprocess.run(["mesh30k", *words], capture_output=True, text=True, timeout=30)
    assert bool(done.returncode) == fails, done
    return done.stderr if fails else done.stdout.strip()


def until(check):
    deadline = time.monotonic() + 20
    while not (found := check()):
        assert time.monotonic() < deadline, f"timeout at line {check.__code__.co_firstlineno}"
        time.sleep(0.05)
    return found


def plan(source):
    Path("it.plan").write_text(source)
    return "it.plan"


def calls():
    """Returns the calls that the server has received since the last time."""
    lines = Path("calls.log").read_text().splitlines()
    Path("calls.log").write_text("")
    return lines


def http(token, path, body):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(os.environ["MESH30K_API"] + path, json.dumps(body).encode(), headers)
    try:
        return 200, urllib.request.urlopen(request, timeout=30).read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def tools_are_typed_actions():
    assert "later" in mesh("plan", "check", plan('notes.add(text="a", when_="never");'), fails=True)
    source = 'n = json(notes.count()).notes; notes.add(text="${n} notes", when_="now");'
    assert mesh("plan", "run", plan(source), "--yes") == "done"
    assert calls() == ["count", "notes_add text=7 notes when=now"]
    assert "the disk is full" in mesh("plan", "run", plan("notes.fail();"), "--yes", fails=True)
    assert calls() == ["fail"]


async def assistant_proposes_but_cannot_act(token):
    server = StdioServerParameters(command="mesh30k", args=["node", "mcp", "--token-file", "a.token"], env=dict(os.environ))
    async with Client(server) as client:

        async def call(tool, is_error=False, **arguments):
            result = await client.call_tool(tool, arguments)
            assert result.is_error == is_error, (tool, result)
            return result.content[0].text if is_error else result.structured_content

        # The server could read the owner's token, but must not fall back to it.
        assert "spending token" in await call("plan_simulate", True, plan="a = 1;")
        Path("a.token").write_text(token)
        listed = await call("plan_actions")
        assert any(action["call"].startswith("notes.add(text: text, when_?") for action in listed["actions"]), listed
        example = listed["language"].split("\n\n")[1]
        checked = await call("plan_check", plan=example, files=[{"name": "flights.csv", "text": "origin,delay\n"}])
        assert checked["is_valid"], checked
        (error,) = (await call("plan_check", plan="\nnotes.ad(text=1);"))["errors"]
        assert error["line"] == 2, error
        assert "does not exist" in await call("plan_simulate", True, plan='a = file("notes_server.py");')
        assert not (await call("plan_check", plan='agent.ask(agent="notes", input="{}");'))["is_valid"]
        files = [{"name": "a.txt", "text": "proposed"}]
        proposed = await call("plan_simulate", plan='notes.add(text=file("a.txt"));', files=files)
        assert len(proposed["simulation"]["effects"]) == 1 and f"plan approve {proposed['hash']}" in proposed["next"]

        assert "only the node's owner" in await call("ask", True, agent="notes", question=json.dumps(ADD))
        await call("council", True, model="council:notes", question=json.dumps(ADD))
    for verb in ["approve", "run"]:
        assert http(token, f"/v1/plans/{proposed['hash']}/{verb}", {})[0] in (401, 403)
    assert http(token, "/openai/v1/chat/completions", {"model": "notes", "messages": [], **ADD})[0] != 200
    assert calls() == []

    # An assistant with --allow-dir could create this file.
    Path(proposed["hash"]).write_text("notes.fail();")
    mesh("plan", "run", proposed["hash"], fails=True)
    mesh("plan", "approve", proposed["hash"], "--yes")
    mesh("plan", "run", proposed["hash"])
    assert calls() == ["notes_add text=proposed"]


def output_check_cannot_call_a_tool():
    mesh("agent", "attach", "echo", "--allow=anyone", "--save", "--no-trial", "--block", "agent=notes", "--", "cat")
    assert "blocked" in mesh("run", "echo", "--text", json.dumps(ADD), fails=True)
    assert calls() == []


def changed_schema_is_refused():
    approved = json.loads(mesh("plan", "approve", plan('notes.add(text="old");'), "--yes", "--json"))["hash"]
    # The second call was approved with the old schema, and directly follows the change.
    assert "changed" in mesh("plan", "run", plan('notes.upgrade(); notes.add(text="a");'), "--yes", fails=True)
    assert "publish" in mesh("plan", "actions", "notes.add")
    assert "changed" in mesh("plan", "run", approved, fails=True)
    stale = json.dumps({**ADD, "version": "old"})
    assert "has changed" in mesh("run", "notes", "--text", stale, fails=True)
    assert calls() == ["upgrade"]


def killed_server_makes_the_run_ask():
    run = mesh("plan", "run", plan('notes.hang(retries=3); notes.add(text="next");'), "--yes", "--detach")
    assert until(calls) == ["hang"]
    os.kill(int(Path("server.pid").read_text()), signal.SIGKILL)
    until(lambda: "skip" in mesh("plan", "answer", run))
    assert calls() == []
    mesh("plan", "answer", run, "skip")
    mesh("plan", "wait", run)
    assert calls() == ["notes_add text=next"]


def main():
    Path("calls.log").touch()
    attach = "mesh30k agent attach notes --mcp --read-only count -- python3 notes_server.py".split()
    with subprocess.Popen(attach, stdout=open("attach.log", "w")) as agent:
        try:
            until(lambda: "is ready" in Path("attach.log").read_text())
            said = Path("attach.log").read_text()
            assert "allow    owner" in said and "notes.count()  read-only" in said and calls() == [], said
            tools_are_typed_actions()
            asyncio.run(assistant_proposes_but_cannot_act(mesh("node", "token", "add", "assistant", "--spend", "1")))
            output_check_cannot_call_a_tool()
            changed_schema_is_refused()
            killed_server_makes_the_run_ask()
        finally:
            agent.terminate()
    assert not Path("/proc", Path("server.pid").read_text()).exists(), "the server outlived its agent"


main()
