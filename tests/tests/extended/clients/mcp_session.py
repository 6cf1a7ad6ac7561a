"""One stdio session of the official Python client, which begins before any node exists. mcp.rs runs it."""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
from pathlib import Path

from mcp import Client, StdioServerParameters

# Larger than 16 MiB in Base64.
BINARY = bytes(range(256)) * 50_000


async def shell(*words):
    return (await asyncio.to_thread(subprocess.check_output, words, text=True)).strip()


async def until(check):
    while not (found := await check()):
        await asyncio.sleep(0.1)
    return found


@contextlib.contextmanager
def running(*words):
    with subprocess.Popen(["mesh30k", *words], stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def free_addresses():
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in (first, second)]


class Mesh:
    def __init__(self, client):
        self.client = client

    async def works(self, tool, **arguments):
        return not (await self.client.call_tool(tool, arguments)).is_error

    async def done(self, tool, **arguments):
        result = await self.client.call_tool(tool, arguments)
        assert not result.is_error, result.content[0].text
        return result.structured_content

    async def refused(self, words, tool, **arguments):
        result = await self.client.call_tool(tool, arguments)
        assert result.is_error and words in result.content[0].text, (words, arguments, result.content[0].text)

    async def reporting(self, tool, **arguments):
        """Starts a call. Returns it with its task's short id, once a progress report has named that."""
        named = asyncio.Queue()

        async def report(progress, total, message):
            if message.startswith("task "):
                named.put_nowait(message.split()[1])

        call = asyncio.create_task(self.client.call_tool(tool, arguments, progress_callback=report))
        return call, await named.get()


async def state(task):
    return json.loads(await shell("mesh30k", "task", "show", task, "--json"))["task"]["state"]


async def new_token(name, *options):
    Path("secret").write_text(await shell("mesh30k", "node", "token", "add", name, *options) + "\n")


async def programs_run_on_files(mesh):
    Path("photos").mkdir()
    Path("photos/a.bin").write_bytes(BINARY)
    Path("flights.csv").write_text("origin,delay\nJFK,5\nSFO,1\nJFK,7\n")
    sums = await mesh.done("run", program="colstats.wasm", args='["origin", "delay"]', stdin_path="flights.csv", out="")
    assert sums["stdout"].startswith("JFK,2,12") and sums["exit_code"] == 0, sums
    copy = await mesh.done("run", program="toolbox.wasm", paths="photos", args=["cp", "/in/photos/a.bin", "/out/b.bin"], out="new")
    assert Path("new/b.bin").read_bytes() == BINARY and copy["files"] == [{"name": "b.bin", "bytes": len(BINARY)}], copy

    other = {"program": "builtin:toolbox", "files": {"name": "a", "text": "other"}, "args": ["cp", "/in/a", "/out/b.bin"]}
    await mesh.refused("never overwritten", "run", **other, out="new", request_id="other")
    assert Path("new/b.bin").read_bytes() == BINARY
    await mesh.done("save", id=(await mesh.done("run", **other, request_id="other"))["id"], out="newer")
    assert Path("newer/b.bin").read_text() == "other"
    failed = await mesh.done("run", program="builtin:toolbox", args=["cat", "/in/none"])
    assert failed["exit_code"] == 1 and "No such file" in failed["stderr"], failed


async def files_are_confined(mesh):
    Path("link").symlink_to("/etc")
    for path, words in [("link/passwd", "outside"), ("../a", "outside"), ("node/node.toml", "never"), ("./secret", "never")]:
        await mesh.refused(words, "run", program=path)
        for name in ["stdin_path", "paths", "out"]:
            await mesh.refused(words, "run", program="builtin:toolbox", **{name: path})


async def commands_need_a_token_with_jobs(mesh):
    upper = {"program": "tr", "args": ["a-z", "A-Z"], "stdin": "hello"}
    await mesh.refused("mesh30k node token add NAME --jobs", "run", **upper)
    await new_token("worker", "--jobs")
    assert (await mesh.done("run", **upper))["stdout"] == "HELLO"
    await mesh.refused("is not installed", "run", program="no-such-command", args="a")

    # The job gets the named file and variable, and nothing else of the user's.
    script = 'cp in/flights.csv out/copy.py; echo 1 >stray; echo 2 >~/notes; echo "$GIVEN,$no_proxy"; cat "$1" || exit 3'
    arguments = {"args": ["-c", script, "sh", str(Path("secret").resolve())], "env": "GIVEN=yes", "paths": "flights.csv"}
    job = await mesh.done("run", program="sh", **arguments, out="job")
    assert (job["exit_code"], job["stdout"]) == (3, "yes,\n") and "secret" in job["stderr"], job
    assert "copy.py.untrusted" in job["note"] and not Path("job/copy.py").exists(), job
    assert Path("job/copy.py.untrusted").read_text() == Path("flights.csv").read_text()
    assert [Path("job", name).read_text() for name in ("job/stray", "job-home/notes")] == ["1\n", "2\n"]


async def name_of_an_agent_calls_it(mesh):
    with running("agent", "attach", "shout", "--allow=anyone", "--no-trial", "--", "tr", "a-z", "A-Z"):
        await until(lambda: mesh.works("run", program="shout", stdin="a"))
        assert (await mesh.done("run", program="shout", stdin="hello"))["output"] == "HELLO"


async def cancelled_call_cancels_only_its_own_task(mesh):
    submitted = (await mesh.done("submit", agent="slow", input="a"))["id"]
    for tool, arguments in [("wait", {"id": submitted}), ("run", {"program": "builtin:toolbox", "args": "loop"})]:
        call, task = await mesh.reporting(tool, **arguments)
        call.cancel()

    async def is_cancelled():
        return await state(task) == "cancelled"

    await until(is_cancelled)
    assert await state(submitted) in ("queued", "running")
    assert (await mesh.done("cancel", id=submitted))["state"] == "cancelled"


async def session(mesh):
    assert "run" in [tool.name for tool in (await mesh.client.list_tools()).tools]
    await mesh.refused("start one with `mesh30k init`", "find")
    first, second = free_addresses()
    with running("init", "lab", "--dir", "node", "--api-listen", first, "--listen", "/ip4/127.0.0.1/tcp/0"):
        await until(lambda: mesh.works("find"))
        await mesh.refused("mesh30k node token add", "balance")
        await new_token("first")
        await until(lambda: mesh.works("run", program="builtin:toolbox", args="true"))
        await programs_run_on_files(mesh)
        await files_are_confined(mesh)
    await mesh.refused("mesh30k join --dir", "find")
    with running("join", "--dir", "node", "--api-listen", second):
        await until(lambda: mesh.works("balance"))
        await shell("mesh30k", "node", "token", "revoke", "first")
        await mesh.refused("mesh30k node token add", "balance")
        await new_token("second")
        with running("agent", "attach", "slow", "--allow=anyone", "--no-trial", "--", "sleep", "600"):

            async def is_attached():
                return (await mesh.done("find"))["agents"]

            await until(is_attached)
            await cancelled_call_cancels_only_its_own_task(mesh)
            await shell("node", "mcp_session.mjs", f"http://{second}")
        await name_of_an_agent_calls_it(mesh)
        await commands_need_a_token_with_jobs(mesh)


async def main():
    # The allowed directory contains the node's data directory and the token.
    args = ["node", "mcp", "--token-file", "secret", "--allow-dir", "~"]
    async with Client(StdioServerParameters(command="mesh30k", args=args, env=dict(os.environ))) as client:
        # Shorter than the test's timeout, so that the node is stopped after a failure.
        await asyncio.wait_for(session(Mesh(client)), 55)


asyncio.run(main())
