"""Runs COUNT empty activities at once in one Temporal workflow, and prints the elapsed seconds.

Usage: activities.py ADDRESS COUNT
"""

import asyncio
import sys
import time
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker


@activity.defn
async def empty() -> None:
    pass


@workflow.defn
class FanOut:
    @workflow.run
    async def run(self, count: int) -> None:
        timeout = timedelta(seconds=60)
        await asyncio.gather(*(workflow.execute_activity(empty, start_to_close_timeout=timeout) for _ in range(count)))


async def connect(address):
    """Waits up to 30 s until the server is up and has created its default namespace."""
    for _ in range(150):
        try:
            client = await Client.connect(address)
            await client.count_workflows()
            return client
        except Exception as error:
            last = error
            await asyncio.sleep(0.2)
    raise last


async def main(address, count):
    client = await connect(address)
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue="bench", workflows=[FanOut], activities=[empty], workflow_runner=runner):
        for activities in (10, count):  # The first workflow is a warm-up.
            started = time.monotonic()
            await client.execute_workflow(FanOut.run, activities, id=str(uuid.uuid4()), task_queue="bench")
        print(time.monotonic() - started)


asyncio.run(main(sys.argv[1], int(sys.argv[2])))
