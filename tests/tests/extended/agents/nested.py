"""Agents that call each other, for python.rs. The first word of the input selects what an agent does."""

import asyncio
import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from mesh30k import BadInput, Call, CallFailed, Fail, Refused, agent

counts = itertools.count(1)
retried: set[str] = set()
CALLERS = os.environ["CALLERS"].split()


@agent("back", price="0.02", spend=1, allow=CALLERS)
async def back(call: Call) -> object:
    if call.input == "circle":
        return await call.call_async("front", "circle")
    if call.input == "hang":
        try:
            Path("hanging").touch()
            await asyncio.Event().wait()
        finally:
            print("back was cancelled", flush=True)
    if call.input == "count":
        return next(counts)
    return {"remaining": call.remaining, "depth": len(call.callers)}


@agent("front", spend="0.09", allow=CALLERS)
async def front(call: Call) -> object:
    if call.input == "abandon":
        nested = asyncio.ensure_future(call.call_async("back", "hang"))
        while not Path("hanging").exists() and not nested.done():
            await asyncio.sleep(0.01)
        return nested.cancel()
    if call.input == "retry":
        count = await call.call_async("back", "count")
        if call.key not in retried:
            retried.add(call.key)
            raise Fail("the first attempt fails", retry=True)
        return count
    if call.input == "squander":
        while True:
            await call.call_async("back", "count")
    if call.input == "local":
        return "free"
    return await call.call_async("back", call.input)


@agent("thrifty", skill="infer", allow="anyone")
def thrifty(call: Call) -> Iterator[str]:
    if call.prompt == "endless":
        try:
            yield from itertools.repeat("more ")
        finally:
            print("thrifty was closed", flush=True)
    if call.prompt == "invalid":
        raise BadInput("I do not understand")
    if call.prompt != "work":
        yield str(int(call.prompt))
    yield call.call("front", "local")
    ran = call.run("toolbox.wasm", ["cp", "a/in.bin", "/out/b"], files={"a/in.bin": b"\xff"})
    yield f" {ran.files} {call.run(Path('toolbox.wasm').read_bytes(), ['exit', '3']).exit_code}"
    for path in ("/v1/tasks", "/v1/blobs", "/v1/tokens", "/openai/v1/models"):
        try:
            call._node.get(path)
        except Refused as error:
            yield f" {error.status}"
    try:
        call.call("back", "count")
    except CallFailed as error:
        yield f" {error}"


{"back": back, "front": front, "thrifty": thrifty}[sys.argv[1]].run(trial=None)
