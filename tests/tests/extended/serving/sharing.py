"""Several models and several callers share one host. The models are tiny, and llama.cpp is real."""

import json
import math
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import tiny_models
from lab import Client, Lab, asking, check, eventually, in_parallel, same, wait_until

KINDS = {"one": "chat", "two": "chat", "embed": "embedding", "rank": "reranker"}
FLOOD_REQUESTS = 24
RERANKER_SCORE = 0.25


def each_kind_gives_its_own_answer():
    def ask_all():
        same(client.chat("one").text(), "AAAA")
        (ranked,) = client.post("rerank", model="rank", query="word", documents=["word"]).ok()["results"]
        assert math.isclose(ranked["relevance_score"], RERANKER_SCORE, abs_tol=0.001), ranked
        (item,) = client.post("embeddings", model="embed", input="word").ok()["data"]
        assert math.dist(item["embedding"], tiny_models.vector("E")) < 0.001, item

    # The second time, all three are loaded.
    ask_all()
    ask_all()
    same({model: user.offers(model)[0]["kind"] for model in KINDS}, KINDS)
    answer = client.post("embeddings", model="rank", input="word")
    assert answer.is_refused(400), answer


def requests_that_each_fit_the_context_all_succeed():
    # Two of them exceed the context.
    for answer in in_parallel(lambda letter: client.chat("one", letter * 700, 400), "abcd"):
        same(answer.text(), "A" * 400)


def flood_does_not_delay_another_token():
    flooder = Client(user, "flooder")
    with ThreadPoolExecutor(FLOOD_REQUESTS) as pool:
        # Only one of these fits the context at a time.
        flood = [pool.submit(flooder.chat, "one", "x" * 1_000, 150) for _ in range(FLOOD_REQUESTS)]
        wait_until("the flood is being answered", lambda: sum(request.done() for request in flood) >= 2)
        other = client.chat("one")
        answers = [request.result() for request in flood]
    same({answer.text() for answer in answers}, {"A" * 150})
    same(other.text(), "AAAA")
    waiting = [answer for answer in answers if answer.ended > other.begun]
    overtaken = [answer for answer in waiting if answer.ended > other.ended]
    assert len(overtaken) >= FLOOD_REQUESTS // 3, f"it overtook only {len(overtaken)} of {len(waiting)} waiting requests"


def options_belong_to_one_model():
    def contexts():
        return [offer["context_tokens"] for model in ("one", "two") for offer in user.offers(model)]

    same(client.chat("two", "x" * 700).text(), "BBBB")
    client.chat("one").ok()
    untouched = host.server("one")
    host.run("model", "set", "two", "--context", 512)
    eventually("only one context has changed", contexts, [2_048, 512])
    answer = client.chat("two", "x" * 700)
    assert answer.is_refused(400), answer
    same(client.chat("two").text(), "BBBB")
    same(client.chat("one", "x" * 700).text(), "AAAA")
    same(host.server("one"), untouched)
    host.run("model", "set", "two", "--reset")
    eventually("the context is reset", contexts, [2_048, 2_048])


def options_cannot_corrupt_answers():
    for options in ["--", "--pooling", "rank"], ["--kind", "reranker"]:
        code, said = host.attempt("model", "set", "embed", *options)[:2]
        assert code != 0, said
    # An option for one file must not reach its replacement, which is of another kind.
    host.run("model", "set", "rank", "--kind", "reranker")
    host.run("model", "add", tiny_models.embedding(lab.folder / "other.gguf", "F"), "--name", "rank", "--replace")
    assert client.post("rerank", model="rank", query="word", documents=["word"]).is_refused(400)
    assert "was replaced" in host.attempt("doctor", "--json")[1]


def prompts_that_exceed_the_cache_together_are_a_bad_request():
    answer = client.post("completions", model="one", prompt=[letter * 1_200 for letter in "xyz"], max_tokens=20)
    assert answer.is_refused(400), answer


def unloaded_model_returns_with_the_next_request():
    for model in "one", "two":
        client.chat(model).ok()
    before = host.servers()
    host.run("model", "unload", "one")
    eventually("only that server has ended", host.servers, {server for server in before if server.model != "one"})
    eventually("the model is unloaded", lambda: host.states("one"), ["unloaded"])
    same(client.chat("one").text(), "AAAA")


def owner_sees_a_crash():
    def crashes():
        counts = re.findall(r"(?m)^mesh30k_model_server_crashes_total\S* (\S+)", host.get("/metrics"))
        return sum(map(float, counts))

    def warnings():
        findings = json.loads(host.attempt("doctor", "--json")[1])["findings"]
        return [finding for finding in findings if finding["severity"] == "warn" and "crash" in json.dumps(finding)]

    client.chat("one").ok()
    # The unloads and restarts of the other checks are not crashes.
    same((crashes(), warnings()), (0, []))
    os.kill(host.server("one").pid, signal.SIGKILL)
    wait_until("the log has the crash", lambda: "crashed" in host.run("model", "logs", "one"))
    eventually("the crash is counted", crashes, 1)
    wait_until("doctor warns", warnings)
    assert "crashed" not in host.run("model", "logs", "two")
    same(client.chat("one").text(), "AAAA")


def busy_model_gives_way():
    host.limit_memory_to(client, "one")
    user.wait_for("one", "two")
    with host.watching_servers() as seen, asking([client] * 3, "one", max_tokens=200) as answers:
        same(client.chat("two").text(), "BBBB")
        answered = time.monotonic()
        wait_until("the first model is back", lambda: answers[-1].ended > answered)
    same({answer.text() for answer in answers}, {"A" * 200})
    assert max(map(len, seen)) == 1, f"the control failed, because both models fit: {seen}"


with Lab() as lab:
    host = lab.add("ana")
    user = lab.add("ben")
    host.run("model", "add", tiny_models.chat(lab.folder / "one.gguf", "A"))
    host.run("model", "add", tiny_models.chat(lab.folder / "two.gguf", "B"))
    host.run("model", "add", tiny_models.embedding(lab.folder / "embed.gguf", "E"))
    host.run("model", "add", tiny_models.reranker(lab.folder / "rank.gguf", RERANKER_SCORE))
    host.run("model", "serve")
    user.wait_for(*KINDS)
    client = Client(user, "app")
    check(
        each_kind_gives_its_own_answer,
        requests_that_each_fit_the_context_all_succeed,
        flood_does_not_delay_another_token,
        options_belong_to_one_model,
        options_cannot_corrupt_answers,
        prompts_that_exceed_the_cache_together_are_a_bad_request,
        unloaded_model_returns_with_the_next_request,
        owner_sees_a_crash,
        busy_model_gives_way,
    )
