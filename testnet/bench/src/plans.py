"""Benchmarks plans: first runs against Temporal's development server, and unchanged reruns against Snakemake.

Each system runs a chain of 100 steps and a fan-out of 1,000 on this machine, with its state on disk. The systems take
turns, so that they share any other load. `temporal` must be on PATH (conda-forge package temporalio-cli).
"""

import argparse
import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from datetime import timedelta
from pathlib import Path

PACKAGES = ["temporalio==1.38.0", "snakemake==9.27.2"]
SHAPES = {"chain": 100, "fan-out": 1000}
COLUMNS = ["simulation", "run", "Temporal", "rerun", "Snakemake"]

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", required=True, type=Path, help="the mesh30k binary")
cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
parser.add_argument("--venv", type=Path, default=cache / "mesh30k/workflows", help="where the Python packages are installed")
parser.add_argument("--runs", type=int, default=5)
parser.add_argument("--json", action="store_true")
options = parser.parse_args()
program, venv = options.program.resolve(), options.venv.resolve()

if not shutil.which("temporal"):
    sys.exit("`temporal` is not on PATH; install the conda-forge package temporalio-cli")
if not (venv / "bin/snakemake").exists():
    print(f"Installing {' and '.join(PACKAGES)} in {venv}", file=sys.stderr)
    subprocess.run([sys.executable, "-m", "venv", venv], check=True)
    subprocess.run([venv / "bin/pip", "install", "--quiet", *PACKAGES], check=True)
if Path(sys.prefix).resolve() != venv:
    os.execv(venv / "bin/python", [venv / "bin/python", *sys.argv])

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

cleanup = contextlib.ExitStack()
work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="mesh30k-bench-")))
environment = {name: value for name, value in os.environ.items() if not name.startswith("MESH30K_")}
environment |= {"HOME": str(work), "XDG_DATA_HOME": str(work), "XDG_CACHE_HOME": str(work), "no_proxy": "127.0.0.1"}


@activity.defn
async def echo(text: str) -> str:
    return text


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, shape: str, count: int) -> list[str]:
        def step(number):
            return workflow.execute_activity(echo, str(number), start_to_close_timeout=timedelta(seconds=60))

        if shape == "chain":
            return [await step(number) for number in range(count)]
        return await asyncio.gather(*map(step, range(count)))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def start(*command):
    streams = dict(stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    process = subprocess.Popen([str(word) for word in command], env=environment, cwd=work, **streams)
    cleanup.callback(process.wait)
    cleanup.callback(process.terminate)


async def until_ready(attempt):
    for _ in range(300):
        with contextlib.suppress(Exception):
            return await attempt()
        await asyncio.sleep(0.2)
    return await attempt()


def timed(folder, *command):
    """Runs a command. Returns its seconds and its output."""
    begun = time.perf_counter()
    done = subprocess.run(command, env=environment, cwd=work / folder, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{command} failed: {done.stderr[-2000:]}")
    return time.perf_counter() - begun, done


def mesh30k(*arguments):
    seconds, done = timed("plans", program, "--json", *arguments)
    return seconds, json.loads(done.stdout)


def approve(shape, count, is_cached):
    """Writes and approves a plan that the node has never seen. Returns its file and the seconds of its simulation."""
    name = f"p{uuid.uuid4().hex}"
    call = lambda word, rest: f'wasm.run(program="builtin:toolbox", args=["echo", "{name}", {word}], cache={json.dumps(is_cached)}{rest});'
    if shape == "chain":
        steps = [f"s{i} = " + call(f'"{i}"', f", stdin=s{i - 1}" * (i > 0)) for i in range(count)]
    else:
        steps = ["all = " + call('"${item}"', f", each=range({count})")]
    (work / f"plans/{name}.plan").write_text("\n".join(steps))
    seconds, detail = mesh30k("plan", "simulate", f"{name}.plan")
    mesh30k("plan", "approve", detail["plan"]["hash"], "--yes")
    return f"{name}.plan", seconds


def run_plan(file, count, reused=None):
    """Returns the seconds of the whole command. The plan is approved, so it is not simulated again."""
    seconds, report = mesh30k("plan", "run", "--yes", file)
    run = report["run"]
    assert (run["state"], run["calls_done"]) == ("done", count) and reused in (None, run["calls_reused"]), run
    return seconds


def snakemake(shape, *arguments):
    return timed(shape, venv / "bin/snakemake", "--cores", "all", *arguments)


def prepare_snakemake(shape, count):
    targets = f'"out/{count - 1}"' if shape == "chain" else f'expand("out/{{i}}", i=range({count}))'
    inputs = '    input: lambda w: [f"out/{int(w.i) - 1}"] * (w.i != "0")\n' * (shape == "chain")
    (work / shape).mkdir()
    rule = f'rule step:\n{inputs}    output: "out/{{i}}"\n    shell: "echo {{wildcards.i}} > {{output}}"\n'
    (work / shape / "Snakefile").write_text(f"rule all:\n    input: {targets}\n{rule}")
    snakemake(shape, "--scheduler", "greedy", "--cores", "32")  # The first run is not measured.


async def measure(temporal, shape, count):
    """Returns the seconds of each run, by column. The first turn is a warm-up."""
    prepare_snakemake(shape, count)
    cached, _ = approve(shape, count, True)
    run_plan(cached, count)
    rows = []
    for _ in range(1 + options.runs):
        file, simulation_s = approve(shape, count, False)
        run_s, begun = run_plan(file, count, reused=0), time.perf_counter()
        results = await temporal.execute_workflow(Steps.run, args=[shape, count], id=str(uuid.uuid4()), task_queue="bench")
        temporal_s, (snakemake_s, done) = time.perf_counter() - begun, snakemake(shape)
        assert len(results) == count and "Nothing to be done" in done.stdout + done.stderr, done
        rows.append([simulation_s, run_s, temporal_s, run_plan(cached, count, reused=count), snakemake_s])
        print(f"{shape}: " + ", ".join(f"{column} {it:.2f} s" for column, it in zip(COLUMNS, rows[-1])), file=sys.stderr)
    return dict(zip(COLUMNS, zip(*rows[1:])))


async def main():
    (work / "plans").mkdir()
    api, port = f"127.0.0.1:{free_port()}", free_port()
    start(program, "init", "bench", "--name", "bench", "--api-listen", api, "--listen", f"/ip4/127.0.0.1/tcp/{free_port()}")
    environment["MESH30K_API"] = f"http://{api}"
    start("temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", port, "--db-filename", "temporal.db")

    async def connect():
        client = await Client.connect(f"127.0.0.1:{port}")
        await client.count_workflows()
        run_plan(approve("chain", 1, False)[0], 1)
        return client

    temporal, runner = await until_ready(connect), UnsandboxedWorkflowRunner()
    async with Worker(temporal, task_queue="bench", workflows=[Steps], activities=[echo], workflow_runner=runner):
        report = {f"{shape} of {count}": await measure(temporal, shape, count) for shape, count in SHAPES.items()}
    if options.json:
        return print(json.dumps(report))
    print(f"Seconds, medians of {options.runs} runs. Goals: run <= Temporal, and rerun < Snakemake.")
    print(f"{'':16}" + "".join(f"{column:>12}" for column in COLUMNS))
    for name, columns in report.items():
        print(f"{name:16}" + "".join(f"{statistics.median(seconds):12.2f}" for seconds in columns.values()))


# Temporal's worker would wait forever for a server that got the same signal.
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda *_: (cleanup.close(), os._exit(1)))
with cleanup:
    asyncio.run(main())
