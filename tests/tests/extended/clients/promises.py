"""Tests the guarantees of the MCP server that the examples do not cover, through the official client. mod.rs starts the mesh."""

import asyncio
import os
import subprocess

import httpx2
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

API = os.environ["MESH30K_API"]


def shell(command):
    return subprocess.check_output(command, shell=True, text=True).strip()


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def api(token, path, body=None):
    return httpx2.request("GET" if body is None else "POST", f"{API}/v1/{path}", json=body, headers=bearer(token), timeout=60)


def spent(token):
    return api(token, "budget").json()["spent_uftns"]


def same(found, wanted):
    assert found == wanted, f"{found!r}, wanted {wanted!r}"


async def call(mesh, tool, **arguments):
    """Calls a tool and returns its final result, or its error message."""
    result = await mesh.call_tool(tool, arguments)
    if result.is_error:
        return result.content[0].text
    answer = result.structured_content
    return await call(mesh, "wait", id=answer["id"]) if answer.get("state") == "working" else answer


async def done(mesh, tool, **arguments):
    answer = await call(mesh, tool, **arguments)
    assert isinstance(answer, dict), f"{tool}: {answer}"
    return answer


def tasks_are_private_to_their_token(task, token, other):
    same([[row["id"] for row in api(each, "tasks").json()["tasks"]] for each in (token, other)], [[task], []])
    for path in [f"calls/{task}", f"tasks/{task[:8]}", *(f"tasks/{task}/{view}" for view in ["parts", "parts/0/output", "timeline"])]:
        same((path, [api(each, path).status_code for each in (token, other, "guessed")]), (path, [200, 404, 401]))
    same(api(other, f"tasks/{task}/cancel", {}).status_code, 404)
    # These could name the owner's blobs or escrows, raise the spending limit, or disclose a job.
    for path in ["tasks", f"tasks/{task}/retry", f"tasks/{task}/prove"]:
        same((path, api(token, path, {}).status_code), (path, 401))


def calls_are_private_and_owners_are_checked():
    token, other = shell("mesh30k node token add once --spend 5"), shell("mesh30k node token add other --spend 5")
    task = api(token, "calls", {"agent": "echo", "input": "a"}).json()["id"]
    tasks_are_private_to_their_token(task, token, other)
    same(api(token, "calls", {"agent": f"echo@{api(token, 'budget').json()['account']}", "input": "a"}).status_code, 404)


async def concurrent_tasks_are_paid_once_and_local_ones_are_free():
    token = shell("mesh30k node token add many --spend 5")
    http = httpx2.AsyncClient(headers=bearer(token), timeout=60)
    async with http, Client(streamable_http_client(f"{API}/mcp", http_client=http)) as mesh:
        tasks = await asyncio.gather(*(done(mesh, "submit", agent="echo", input=x, request_id=x) for x in "abca"))
        same([task["output"].strip() for task in tasks], list("abca"))
        same(tasks[3], tasks[0])
        cost = sum(task["bill"]["cost_uftns"] for task in tasks[:3])
        assert all(task["bill"]["payment"] for task in tasks), tasks
        same(spent(token), cost)
        free = await done(mesh, "ask", agent="local", question="d")
        same((free["output"].strip(), free["bill"]["cost_uftns"], free["bill"]["payment"], spent(token)), ("d", 0, None, cost))
        failure = await call(mesh, "ask", agent="echo", question="fail")
        failed, *earlier = api(token, "tasks").json()["tasks"]
        assert f"task {failed['id'][:8]} failed" in failure, failure
        same((len(earlier), spent(token) - cost), (4, failed["bill"]["cost_uftns"] + failed["bill"]["fees_uftns"]))
        return (await done(mesh, "balance"))["account"]


async def legacy_client_without_token_is_read_only(account):
    server = StdioServerParameters(command="mesh30k", args=["node", "mcp"], env=dict(os.environ))
    async with Client(server, mode="legacy") as mesh:
        tools = (await mesh.list_tools()).tools
        same([tool.name for tool in tools if not tool.annotations.read_only_hint], ["ask", "council", "submit", "run", "save", "cancel", "plan_simulate"])
        for arguments, words in [({"question": "a"}, "token"), ({}, "`question`")]:
            refusal = await call(mesh, "ask", **arguments)
            assert words in refusal, refusal
        assert (await done(mesh, "carbon"))["zones"]

        async def ftns():
            return (await done(mesh, "balance", account=account))["balance_uftns"] / 1e6

        before = await ftns()
        command = (await done(mesh, "pay_command", to=account, ftns="1000"))["command"]
        same(round(await ftns() - before, -3), 0)
        shell(command.replace("KEY", "alice"))
        same(round(await ftns() - before, -3), 1000)


async def main():
    account = await concurrent_tasks_are_paid_once_and_local_ones_are_free()
    await legacy_client_without_token_is_read_only(account)


calls_are_private_and_owners_are_checked()
asyncio.run(main())
