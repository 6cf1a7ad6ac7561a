"""20 clients on two members send 500 requests of random sizes to two models that do not fit together.

The models are tiny, and llama.cpp is real. SEED chooses other requests, and REQUESTS another number of them.
"""

import json
import os
import random
import statistics
import string
import time
from dataclasses import dataclass

import tiny_models
from lab import Client, Lab, in_parallel, same

SEED = os.environ.get("SEED", "1")
REQUESTS = int(os.environ.get("REQUESTS", 500))
LETTERS = {"one": "A", "two": "B"}
TOKENS_PER_MEMBER = 5
CONTEXT_TOKENS = 1_024
PROMPT_LETTERS_MAX = CONTEXT_TOKENS - tiny_models.TEMPLATE_TOKENS - 1
# Each client uses one model. If a model kept the memory until its clients were done, the others would wait for half of the run.
WAIT_SHARE_MAX = 0.25


@dataclass
class Outcome:
    is_stream: bool
    is_cancelled: bool
    # Until the first token of a stream, or until the whole answer.
    wait_s: float
    tokens: int


def pieces(response):
    """Yields the text of a stream, which must end properly."""
    for line in response:
        if line.startswith(b"data: [DONE]"):
            return
        if line.startswith(b"data: "):
            event = json.loads(line[6:])
            assert "error" not in event, event
            if piece := event["choices"] and event["choices"][0]["delta"].get("content"):
                yield piece
    raise AssertionError("the stream broke off")


def send(client, model, rng):
    # Every tenth prompt leaves room for one token.
    letters = PROMPT_LETTERS_MAX if rng.random() < 0.1 else rng.randint(1, PROMPT_LETTERS_MAX)
    prompt = "".join(rng.choices(string.ascii_lowercase, k=letters))
    is_stream = rng.random() < 0.5
    body = {"model": model, "messages": [{"role": "user", "content": prompt}], "stream": is_stream}
    tokens = CONTEXT_TOKENS - tiny_models.TEMPLATE_TOKENS - letters
    if rng.random() < 0.7:
        body["max_tokens"] = tokens = rng.randint(1, tokens)
    is_cancelled = is_stream and tokens > 100 and rng.random() < 0.15

    begun = time.monotonic()
    with client.open("chat/completions", body) as response:
        assert response.status == 200, f"{response.status} {response.read()}"
        answer = pieces(response) if is_stream else iter([json.load(response)["choices"][0]["message"]["content"]])
        text = next(answer)
        wait_s = time.monotonic() - begun
        if is_cancelled:
            tokens = len(text)
        else:
            text += "".join(answer)
    same((set(text), len(text)), ({LETTERS[model]}, tokens))
    return Outcome(is_stream, is_cancelled, wait_s, tokens)


def work(number):
    client, model = callers[number]
    rng = random.Random(f"{SEED} {number}")
    for _ in range(REQUESTS // len(callers)):
        try:
            outcomes.append(send(client, model, rng))
        except Exception as error:
            failures.append(f"client {number} on {client.member.name}, {model}: {error!r}")


with Lab() as lab:
    host = lab.add("ana")
    members = [host, lab.add("ben")]
    for model, letter in LETTERS.items():
        host.run("model", "add", tiny_models.chat(lab.folder / f"{model}.gguf", letter, CONTEXT_TOKENS))
    host.run("model", "serve")
    host.wait_for(*LETTERS)
    clients = [Client(member, f"app-{number}") for member in members for number in range(TOKENS_PER_MEMBER)]
    host.limit_memory_to(clients[0], "one")
    for member in members:
        member.wait_for(*LETTERS)
    callers = [(client, model) for client in clients for model in LETTERS]
    outcomes = []
    failures = []

    begun = time.monotonic()
    with host.watching_servers() as seen:
        in_parallel(work, range(len(callers)))
    duration_s = time.monotonic() - begun

    assert not failures, f"{len(failures)} requests failed, and {len(outcomes)} did not:\n" + "\n".join(failures[:10])
    cancelled = sum(outcome.is_cancelled for outcome in outcomes)
    tokens = sum(outcome.tokens for outcome in outcomes)
    print(f"{len(callers)} clients sent {len(outcomes)} requests in {duration_s:.1f} s, and cancelled {cancelled}. None failed.")
    print(f"Throughput: {len(outcomes) / duration_s:.1f} requests/s, {tokens / duration_s:.0f} generated tokens/s")
    for is_stream, what in (True, "the first token of a stream"), (False, "a whole answer"):
        waits_s = [outcome.wait_s for outcome in outcomes if outcome.is_stream == is_stream]
        print(f"Wait for {what}: median {statistics.median(waits_s):.2f} s, longest {max(waits_s):.2f} s")
    print(f"Loads: {len(frozenset().union(*seen))}")
    assert max(map(len, seen)) == 1, f"the control failed, because both models fit: {seen}"
    assert max(outcome.wait_s for outcome in outcomes) < WAIT_SHARE_MAX * duration_s, "a request starved"
