"""Benchmarks streamed chat completions: directly, through LiteLLM's proxy, and across two nodes of a mesh.

These paths end at the same stand-in server, and take turns, so that they share any other load on the machine.
The first token is also timed for a tiny model that `model serve` runs with llama.cpp, which needs .tools/clients.sh.
With --split, it instead compares a real model that two members share with llama.cpp's RPC backend over plain TCP.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

# `mesh30k-bench` puts the module beside this script.
sys.path.append(str(Path(__file__).parent / "../../../tests/tests/extended/serving"))
import tiny_models

LITELLM = "litellm[proxy]==1.108.22"
KEY = "sk-bench-0123456789abcdef0123456789abcdef"
RATE = 20  # tokens per second of each stream
STREAM_TOKENS = 60
STREAM_COUNTS = [8, 15, 30, 60, 120, 240]  # a node has 256 slots
SLOWDOWN_MAX = 1.25  # streams are sustained if all succeed, and 95 % take at most this multiple of the ideal time
TOKEN = re.compile(rb'w\d+ |"content":"A"')  # of the stand-in, or of the tiny model
POOL_SLOTS, POOL_RATE, POOL_TOKENS, POOL_CLIENTS = 4, 50, 25, 24  # enough clients to keep every slot busy
SPLIT_LIMIT_MIB, SPLIT_TOKENS, SPLIT_TURNS = 240, 64, 15  # the model needs 324 MiB

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", required=True, type=Path, help="the mesh30k binary")
parser.add_argument("--stand-in", type=Path, default=Path(__file__).parent / "../../../tests/src/stand_in.py")
cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
parser.add_argument("--venv", type=Path, default=cache / "mesh30k/litellm", help="where LiteLLM is installed")
parser.add_argument("--requests", type=int, default=200, help="samples of the time to the first token")
parser.add_argument("--first-token", action="store_true", help="measure only the time to the first token")
parser.add_argument("--split", action="store_true", help="needs .tools/clients.sh and .tools/llama-rpc.sh")
parser.add_argument("--json", action="store_true")
options = parser.parse_args()
program, cleanup, numbers = str(options.program.resolve()), contextlib.ExitStack(), itertools.count()
work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="mesh30k-bench-")))


def tell(text):
    print(text, file=sys.stderr if options.json else sys.stdout, flush=True)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def environment(home):
    (work / home).mkdir(exist_ok=True)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("MESH30K_")}
    own = {"HOME": str(work / home), "XDG_DATA_HOME": str(work / home), "no_proxy": "127.0.0.1"}
    return {**inherited, **own, "LITELLM_LOCAL_MODEL_COST_MAP": "True"}


def stop(process):
    process.terminate()
    try:
        process.wait(10)
    except subprocess.TimeoutExpired:
        process.kill()


def start(home, *command, **variables):
    """Starts a process. Returns a function that waits until `look(its output)` is true, and returns that value."""
    log = work / f"{next(numbers)}.log"
    with log.open("w") as file:
        streams = dict(stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        process = subprocess.Popen([str(word) for word in command], env=environment(home) | variables, cwd=work, **streams)
    cleanup.callback(stop, process)

    def wait(look):
        deadline = time.monotonic() + 180
        while process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if found := look(log.read_text()):
                    return found
            time.sleep(0.1)
        sys.exit(f"{command} did not become ready:\n{log.read_text()[-2000:]}")

    return wait


def get(url: str | urllib.request.Request) -> bytes:
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=10).read()


def stand_in(*arguments):
    return start("tools", sys.executable, options.stand_in.resolve(), *arguments)(lambda log: re.match(r"(\S+) listens", log))[1]


class Node:
    def __init__(self, home, api):
        self.home, self.api = home, api

    @classmethod
    def private(cls, name, *command, **variables):
        address, listen = f"127.0.0.1:{free_port()}", f"/ip4/127.0.0.1/tcp/{free_port()}"
        wait = start(name, program, *command, "--name", name, "--api-listen", address, "--listen", listen, **variables)
        node = cls(name, f"http://{address}")
        wait(lambda _: get(f"{node.api}/readyz") and node.servers() is not None)
        return node

    def servers(self) -> list[dict]:
        headers = {"Authorization": f"Bearer {self.run('node', 'token', 'owner').strip()}"}
        return json.loads(get(urllib.request.Request(f"{self.api}/v1/model-servers", headers=headers)))

    def run(self, *arguments):
        done = subprocess.run([program, "--api", self.api, *arguments], env=environment(self.home), capture_output=True, text=True)
        return done.stdout if done.returncode == 0 else sys.exit(f"{arguments} failed: {done.stderr}")

    def invite(self, name, **variables):
        return Node.private(name, "join", json.loads(self.run("invite", "--json"))["token"], **variables)

    def attach(self, model, server, requester, count=1, *arguments):
        """Attaches a model, and waits until `requester` knows `count` servers of it."""
        wait = start(self.home, program, "--api", self.api, "agent", "attach", "--model", model, "--server", server, *arguments)
        ids = lambda: [row["model"]["id"] for row in requester.servers()]
        wait(lambda log: "is ready" in log and ids().count(model) == count)

    def gateway(self, spend):
        return f"{self.api}/openai/v1", json.loads(self.run("node", "token", "add", "bench", "--spend", spend, "--json"))["token"]


class Client:
    """A kept-alive HTTP connection. It is minimal, so that it leaves the CPU to the systems under test."""

    def __init__(self, path):
        self.url, self.key = path
        self.reader = self.writer = None

    async def stream(self, model, tokens):
        """Returns the seconds to the first token and to the end. Raises if the answer is not complete."""
        _, _, authority, prefix = self.url.split("/", 3)
        if not self.writer or self.reader.at_eof():
            self.reader, self.writer = await asyncio.open_connection(*authority.split(":"))
        message = {"role": "user", "content": f"question {next(numbers)} #tokens={tokens}"}
        body = json.dumps({"model": model, "messages": [message], "max_tokens": tokens, "stream": True})
        head = f"POST /{prefix}/chat/completions HTTP/1.1\r\nHost: {authority}\r\nAuthorization: Bearer {self.key}\r\n"
        begun, first, answer = time.perf_counter(), None, b""
        self.writer.write(f"{head}Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        if (status := await self.reader.readuntil(b"\r\n\r\n")).split()[1] != b"200":
            raise ConnectionError(status[:12] + await self.reader.read(300))
        while size := int(await self.reader.readline(), 16):
            answer += (await self.reader.readexactly(size + 2))[:-2]
            first = first or (TOKEN.search(answer) and time.perf_counter())
        await self.reader.readline()
        if len(TOKEN.findall(answer)) != tokens or b"[DONE]" not in answer:
            raise ConnectionError(answer[-300:])
        return first - begun, time.perf_counter() - begun


def percentile(samples, percent):
    return sorted(samples)[min(len(samples) - 1, len(samples) * percent // 100)]


async def first_token(paths, served_paths):
    """Times all paths. The first of each argument is the direct one, with which the others are compared."""
    baselines = {name: next(iter(group)) for group in (paths, served_paths) for name in group}
    paths = paths | served_paths
    clients, samples = {name: Client(path) for name, path in paths.items()}, {name: [] for name in paths}
    for turn in range(-10, options.requests):
        for name, client in clients.items():
            first, _ = await client.stream("tiny" if name in served_paths else "bench", 1)
            samples[name] += [first * 1000] * (turn >= 0)
            # Work that a path does after its answer must not delay the next path.
            await asyncio.sleep(0.02)
    result = {name: {"p50_ms": percentile(it, 50), "p99_ms": percentile(it, 99)} for name, it in samples.items()}
    tell(f"{'Time to the first token':26}{'median':>10}{'added':>10}{'p99':>10}")
    for name, it in result.items():
        tell(f"  {name:24}{it['p50_ms']:7.2f} ms{it['p50_ms'] - result[baselines[name]]['p50_ms']:7.2f} ms{it['p99_ms']:7.2f} ms")
    return result


async def streams(paths):
    async def one(path, delay_s):
        await asyncio.sleep(delay_s)
        client = Client(path)
        try:
            return (await asyncio.wait_for(client.stream("bench", STREAM_TOKENS), 20))[1]
        finally:
            client.writer and client.writer.close()

    ideal_s, sustained, left = (STREAM_TOKENS - 1) / RATE, dict.fromkeys(paths, 0), dict(paths)
    tell(f"Concurrent streams of {STREAM_TOKENS} tokens at {RATE} tokens/s (p95 of the duration; {ideal_s} s is ideal)")
    for count in STREAM_COUNTS:
        for name, path in list(left.items()):
            results = await asyncio.gather(*(one(path, i / count) for i in range(count)), return_exceptions=True)
            errors = [it for it in results if isinstance(it, BaseException)]
            outcome = f"{len(errors)} failed: {errors[0]!r}" if errors else f"{percentile(results, 95):.2f} s"
            tell(f"  {count:4} {name:19}{outcome}")
            if errors or percentile(results, 95) > SLOWDOWN_MAX * ideal_s:
                del left[name]
            else:
                sustained[name] = count
    tell(f"Sustained within {SLOWDOWN_MAX} times the ideal: " + ", ".join(f"{name} {it}" for name, it in sustained.items()))
    return sustained


async def throughput(path, model, answers):
    """Returns the tokens per second that closed-loop clients get."""
    pending = iter(range(answers))
    # The first call after a pause still uses the cached list of servers, and refreshes it.
    await Client(path).stream(model, POOL_TOKENS)

    async def work_off(client):
        for _ in pending:
            await client.stream(model, POOL_TOKENS)

    begun = time.perf_counter()
    await asyncio.gather(*(work_off(Client(path)) for _ in range(POOL_CLIENTS)))
    return answers * POOL_TOKENS / (time.perf_counter() - begun)


def start_litellm(server):
    if not (options.venv / "bin/litellm").exists():
        tell(f"Installing {LITELLM} in {options.venv}")
        subprocess.run([sys.executable, "-m", "venv", options.venv], check=True)
        subprocess.run([options.venv / "bin/pip", "install", "--quiet", LITELLM], check=True)
    model = {"model_name": "bench", "litellm_params": {"model": "openai/bench", "api_base": f"{server}/v1", "api_key": "none"}}
    (work / "litellm.yaml").write_text(json.dumps({"model_list": [model], "general_settings": {"master_key": KEY}}))
    url = f"http://127.0.0.1:{(port := free_port())}"
    wait = start("tools", options.venv.resolve() / "bin/litellm", "--config", "litellm.yaml", "--host", "127.0.0.1", "--port", port)
    wait(lambda _: get(f"{url}/health/liveliness"))
    return f"{url}/v1", KEY


def complete(path):
    """Returns the text of one answer, and its tokens per second as the client sees them, after the first."""
    url, key = path
    messages = [{"role": "user", "content": "Count from 1 to 200."}]
    body = {"model": "smollm2@borrower", "messages": messages, "temperature": 0, "max_tokens": SPLIT_TOKENS, "stream": True}
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{url}/chat/completions", json.dumps(body).encode(), headers)
    text, times = "", []
    for line in urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=300):
        event = json.loads(line[6:]) if line.startswith(b"data: {") else {}
        if "error" in event:
            sys.exit(f"{url} failed: {event}")
        if piece := event.get("choices") and event["choices"][0]["delta"].get("content"):
            text += piece
            times.append(time.perf_counter())
    return text, (len(times) - 1) / (times[-1] - times[0])


def confined_server(option):
    """Returns the arguments and the variables of the llama-server that this benchmark's mesh has started with `option`."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_text(errors="replace").split("\0")[:-1]
            if option in words and any(word.startswith(str(work)) for word in words):
                variables = (it.split("=", 1) for it in (process / "environ").read_text().split("\0")[:-1])
                return words, {name: value for name, value in variables if name.startswith("LLAMA_")}
    sys.exit(f"the mesh has started no llama-server with {option}")


def serve_tiny_model(host):
    """Lets `host` load a model, and returns the direct path to its server."""
    host.run("model", "add", tiny_models.chat(work / "tiny.gguf", "A"))
    host.run("model", "serve", "tiny", "--", "--threads", "1")
    words, variables = confined_server("--alias")
    return f"http://127.0.0.1:{words[words.index('--port') + 1]}/v1", variables["LLAMA_API_KEY"]


def over_plain_tcp(programs):
    """Starts the same two programs with the same layers, but connects them directly."""
    words, variables = confined_server("--rpc")
    rpc_port, port = free_port(), free_port()
    wait = start("tools", programs / "rpc-server", "--device", "CPU", "--port", rpc_port)
    wait(lambda _: socket.create_connection(("127.0.0.1", rpc_port)).close() or True)
    words[words.index("--rpc") + 1] = f"127.0.0.1:{rpc_port}"
    words[words.index("--port") + 1] = port
    start("tools", *words, **variables)(lambda _: get(f"http://127.0.0.1:{port}/health"))
    return f"http://127.0.0.1:{port}/v1", variables["LLAMA_API_KEY"]


def split():
    programs, model = cache / "mesh30k/llama-rpc/bin", cache / "mesh30k/clients/smollm2.gguf"
    if not (programs / "rpc-server").exists() or not model.exists():
        sys.exit("llama.cpp or the model is missing; run .tools/clients.sh and .tools/llama-rpc.sh")
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
    limit = {"MESH30K_RESOURCES_MEMORY_MIB": str(SPLIT_LIMIT_MIB)}
    borrower = Node.private("borrower", "init", "bench", **limit)
    lender = borrower.invite("lender", **limit)
    borrower.run("model", "add", model, "--name", "smollm2")
    for node in borrower, lender:
        node.run("model", "serve", "--", "--threads", "1")
    deadline = time.monotonic() + 60
    while len(borrower.servers()) < 2 and time.monotonic() < deadline:
        time.sleep(0.1)
    paths = {"mesh": borrower.gateway("0")}
    complete(paths["mesh"])
    paths["plain TCP"] = over_plain_tcp(programs)
    complete(paths["plain TCP"])
    turns = [{name: complete(path) for name, path in paths.items()} for _ in range(SPLIT_TURNS)]
    if len({text for turn in turns for text, _ in turn.values()}) != 1:
        sys.exit(f"the answers differ: {turns}")
    rates = {name: statistics.median(turn[name][1] for turn in turns) for name in paths}
    tell(f"One model on two members; median of {SPLIT_TURNS} answers of {SPLIT_TOKENS} tokens")
    tell(f"  plain TCP {rates['plain TCP']:.1f} tokens/s, mesh {rates['mesh']:.1f} tokens/s: {rates['mesh'] / rates['plain TCP']:.2f} times (goal: 0.8)")
    return {"split_tokens_per_s": rates}


def main():
    if not (cache / "mesh30k/clients/complete").exists():
        sys.exit("llama.cpp is missing; run .tools/clients.sh")
    os.environ["PATH"] = f"{cache}/mesh30k/clients/llama/bin:{os.environ['PATH']}"
    server = stand_in("--model", "bench", "--rate", RATE, "--slots", 1000)
    paths = {"direct": (f"{server}/v1", KEY), "LiteLLM": start_litellm(server)}
    # The demo delays its links, and the other paths have no delay.
    testnet = start("paid", program, "testnet", "up", "--nodes", 2, "--validators", 1, "--agents", 10, MESH30K_HARNESS_LINK_DELAYS="")
    testnet(lambda log: "The testnet is running" in log)
    buyer, seller = (Node("paid", it["api"]) for it in json.loads((work / "paid/mesh30k/testnet.json").read_text())["nodes"])
    requester = Node.private("requester", "init", "bench")
    hosts = [requester.invite("host1")]
    served_paths = {"llama.cpp": serve_tiny_model(hosts[0])}
    for name, here, there, spend in [("private mesh", requester, hosts[0], "0"), ("mesh with payment", buyer, seller, "100")]:
        there.attach("bench", server, here, 1, "--slots", STREAM_COUNTS[-1])
        paths[name] = here.gateway(spend)
    served_paths["model serve"] = paths["private mesh"]
    report = {"first_token": asyncio.run(first_token(paths, served_paths))}
    if options.first_token:
        return report
    report["sustained_streams"] = asyncio.run(streams(paths))

    hosts += [requester.invite("host2"), requester.invite("host3")]
    report["tokens_per_s"] = rates = {}
    for count, host in enumerate(hosts, 1):
        host.attach("pool", stand_in("--model", "pool", "--rate", POOL_RATE, "--slots", POOL_SLOTS), requester, count)
        if count != 2:
            rates[count] = asyncio.run(throughput(paths["private mesh"], "pool@*", 20 * count * POOL_SLOTS))
    tell(f"Throughput of {POOL_CLIENTS} clients on a private mesh; each server has {POOL_SLOTS} slots at {POOL_RATE} tokens/s")
    tell(f"  one server {rates[1]:.0f} tokens/s, three servers {rates[3]:.0f} tokens/s: {rates[3] / rates[1]:.2f} times (goal: 2.7)")
    return report


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
with cleanup:
    report = split() if options.split else main()
    if options.json:
        print(json.dumps(report))
