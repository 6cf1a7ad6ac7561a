"""Compares the model `auto` with always-small, always-large and random routing: run.py MESH30K CONVERTER [SMALL LARGE]

Each real model answers each question once, at temperature 0, and the answers are cached. A real node then routes the
questions to two servers that replay these answers. The cost of an answer is its tokens times the model's parameters.
"""

import contextlib
import hashlib
import http.server
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import CACHE, DEFAULT_MODELS, call, free_port, install, running, wait_for
from questions import questions

RESAMPLES = 10_000


def request(model, text):
    """The start of the reply is given, so that the model answers in a few tokens."""
    turns = [("system", "Answer briefly."), ("user", text), ("assistant", "The answer is")]
    messages = [{"role": role, "content": content} for role, content in turns]
    return {"model": model, "messages": messages, "temperature": 0, "max_tokens": 8, "stop": ["\n"]}


def record(file, asked):
    """Returns the server's description of the model, and its reply to each question."""
    bodies = [request(file.stem, text) for _, text, _ in asked]
    digest = hashlib.sha256(json.dumps([bodies, file.stat().st_size]).encode()).hexdigest()[:12]
    cached = CACHE / "triage" / f"{file.stem}-{digest}.json"
    if not cached.exists():
        print(f"asking {file.stem} {len(asked)} questions", file=sys.stderr)
        port = free_port()
        # Larger batches would use BLAS, which is slower for short prompts.
        options = "--threads 1 --parallel 4 --ctx-size 1024 --ubatch-size 28 --cache-ram 0 --flash-attn off".split()
        server = CACHE / "clients/llama/bin/llama-server"
        with running("nice", server, "--model", file, "--alias", file.stem, "--port", port, *options):
            url = f"http://127.0.0.1:{port}"
            wait_for(lambda: call(f"{url}/health"))
            with ThreadPoolExecutor(4) as pool:
                answers = pool.map(lambda body: call(f"{url}/v1/chat/completions", body), bodies)
                replies = {text: answer for (_, text, _), answer in zip(asked, answers)}
            cached.write_text(json.dumps({"model": call(f"{url}/v1/models")["data"][0], "replies": replies}))
    return json.loads(cached.read_text())


def replay(recording):
    """Starts a server that gives the recorded replies, and returns its URL."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            pages = {"/v1/models": {"object": "list", "data": [recording["model"]]}, "/props": {"total_slots": 1}}
            self.reply(pages.get(self.path))

        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            self.reply("messages" in body and recording["replies"].get(body["messages"][1]["content"]))

        def reply(self, value):
            body = json.dumps(value or {}).encode()
            self.send_response(200 if value else 404)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def route(program, recordings, asked):
    """Asks `auto` on a private mesh. Returns the index of the model that answered each question."""
    names = [recording["model"]["id"] for recording in recordings]
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        env, api = {"HOME": home, "XDG_RUNTIME_DIR": home, "PATH": os.environ["PATH"]}, f"127.0.0.1:{free_port()}"
        listen = ["--listen", f"/ip4/127.0.0.1/tcp/{free_port()}", "--api-listen", api]
        stack.enter_context(running(program, "init", "bench", "--name", "bench", "--region", "KE", *listen, env=env))
        create = [program, "node", "token", "add", "bench"]
        token = wait_for(lambda: subprocess.run(create, env=env, capture_output=True, text=True).stdout.strip())
        for name, recording in zip(names, recordings):
            attach = ["agent", "attach", "--model", name, "--server", replay(recording), "--no-trial"]
            stack.enter_context(running(program, *attach, env=env))
        wait_for(lambda: len(call(f"http://{api}/v1/model-servers", token=token)) == len(names))
        chosen = []
        for _, text, _ in asked:
            reply = call(f"http://{api}/openai/v1/chat/completions", request("auto", text), token)
            (model,) = reply["mesh30k"]["triage"]["models"]
            chosen.append(names.index(model))
            assert content(reply) == content(recordings[chosen[-1]]["replies"][text]), reply
        return chosen


def content(reply):
    return reply["choices"][0]["message"]["content"]


def grade(recording, text, answers):
    """Returns whether the reply's first sentence is right, and the cost. Of several numbers, the last one counts."""
    reply = recording["replies"][text]
    said = content(reply).split(". ")[0]
    if re.fullmatch(r"\d+", answers[0]) and (numbers := re.findall(r"\d+(?:\.\d+)?", said.replace(",", ""))):
        is_right = float(numbers[-1]) == float(answers[0])
    else:
        is_right = any(re.search(rf"\b{re.escape(answer)}\b", said, re.IGNORECASE) for answer in answers)
    return is_right, reply["usage"]["total_tokens"] * recording["model"]["meta"]["n_params"]


def policies(rows):
    """Returns each policy's accuracy, and its cost relative to the large model. A row is (small, large, auto)."""
    small, large, auto = ([sum(row[policy][field] for row in rows) for field in (0, 1)] for policy in range(3))
    # The expected accuracy of random routing that costs as much as `auto`.
    share = (auto[1] - small[1]) / (large[1] - small[1])
    chance = (small[0] + share * (large[0] - small[0]), auto[1])
    totals = {"always small": small, "always large": large, "auto": auto, "random, equal cost": chance}
    return {name: (right / len(rows), cost / large[1]) for name, (right, cost) in totals.items()}


def report(asked, recordings, chosen):
    graded = [[grade(recording, text, answers) for recording in recordings] for _, text, answers in asked]
    rows = [(*both, both[index]) for both, index in zip(graded, chosen)]
    draw = random.Random(1)
    samples = [policies(draw.choices(rows, k=len(rows))) for _ in range(RESAMPLES)]

    def estimate(value):
        ordered = sorted(map(value, samples))
        return f"{value(policies(rows)):6.1%}  ({ordered[RESAMPLES // 40]:.1%} to {ordered[-RESAMPLES // 40]:.1%})"

    print(f"{len(rows)} questions; small: {recordings[0]['model']['id']}, large: {recordings[1]['model']['id']}\n")
    print(f"{'policy':20} {'cost':>5}  accuracy (95% bootstrap interval)")
    for name, (_, cost) in policies(rows).items():
        print(f"{name:20} {cost:5.0%}  {estimate(lambda it: it[name][0])}")
    print(f"{'auto minus random':26}  {estimate(lambda it: it['auto'][0] - it['random, equal cost'][0])}\n")
    print(f"{'kind':14} questions  small right  large right  sent to large")
    for kind in dict.fromkeys(kind for kind, _, _ in asked):
        cells = [(1, row[0][0], row[1][0], index) for row, index, it in zip(rows, chosen, asked) if it[0] == kind]
        print("{:14} {:9} {:12} {:12} {:14}".format(kind, *map(sum, zip(*cells))))


def main(program, converter, *files):
    if not (CACHE / "clients/complete").exists():
        sys.exit("llama.cpp is not installed; run .tools/clients.sh")
    (CACHE / "triage").mkdir(exist_ok=True)
    files, asked = files or [install(converter, *model) for model in DEFAULT_MODELS.items()], questions()
    recordings = [record(Path(file), asked) for file in files]
    report(asked, recordings, route(program, recordings, asked))


if __name__ == "__main__":
    main(*sys.argv[1:])
