"""Agents that call each other, for python.rs. The first word of the input selects what an agent does."""

import asyncio
import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from mesh30k import BadInput, CallFailed, Fail, Job, Refused, agent

counts = itertools.count(1)
retried: set[str] = set()
CALLERS = os.environ["CALLERS"].split()


@agent("back", price="0.02", spend=1, allow=CALLERS)
async def back(job: Job) -> object:
    if job.input == "circle":
        return await job.call_async("front", "circle")
    if job.input == "hang":
        try:
            Path("hanging").touch()
            await asyncio.Event().wait()
        finally:
            print("back was cancelled", flush=True)
    if job.input == "count":
        return next(counts)
    return {"remaining": job.remaining, "depth": len(job.callers)}


@agent("front", spend="0.09", allow=CALLERS)
async def front(job: Job) -> object:
    if job.input == "abandon":
        call = asyncio.ensure_future(job.call_async("back", "hang"))
        while not Path("hanging").exists() and not call.done():
            await asyncio.sleep(0.01)
        return call.cancel()
    if job.input == "retry":
        count = await job.call_async("back", "count")
        if job.key not in retried:
            retried.add(job.key)
            raise Fail("the first attempt fails", retry=True)
        return count
    if job.input == "squander":
        while True:
            await job.call_async("back", "count")
    if job.input == "local":
        return "free"
    return await job.call_async("back", job.input)


@agent("thrifty", skill="infer")
def thrifty(job: Job) -> Iterator[str]:
    if job.prompt == "endless":
        try:
            yield from itertools.repeat("more ")
        finally:
            print("thrifty was closed", flush=True)
    if job.prompt == "invalid":
        raise BadInput("I do not understand")
    if job.prompt != "work":
        yield str(int(job.prompt))
    yield job.call("front", "local")
    ran = job.run("toolbox.wasm", ["cp", "a/in.bin", "/out/b"], files={"a/in.bin": b"\xff"})
    yield f" {ran.files} {job.run(Path('toolbox.wasm').read_bytes(), ['exit', '3']).exit_code}"
    for path in ("/v1/tasks", "/v1/blobs", "/v1/tokens", "/openai/v1/models"):
        try:
            job._node.get(path)
        except Refused as error:
            yield f" {error.status}"
    try:
        job.call("back", "count")
    except CallFailed as error:
        yield f" {error}"


{"back": back, "front": front, "thrifty": thrifty}[sys.argv[1]].run(trial=None)
