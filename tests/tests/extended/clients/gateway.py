"""Tests what the OpenAI gateway adds to a model server, through the official client: gateway.py STAND_IN_URL

mod.rs starts the mesh, and attaches the stand-in and the program `plain` to another node.
"""

import json
import os
import socket
import subprocess
import sys
import time
from urllib.parse import urlsplit

import httpx2
import openai

API, STAND_IN, MODEL = os.environ["MESH30K_API"], sys.argv[1], "org/tiny:1b"
BASE = f"{API}/openai/v1"
http = httpx2.Client(timeout=60)


def shell(command):
    return subprocess.check_output(command, shell=True, text=True).strip()


def new_client(name, ftns=5):
    key = shell(f"mesh30k node token add {name} --spend {ftns}")
    return openai.OpenAI(base_url=BASE, api_key=key, max_retries=0, http_client=http)


def bearer(client):
    return {"Authorization": f"Bearer {client.api_key}"}


def spent(client):
    return http.get(f"{API}/v1/budget", headers=bearer(client)).json()["spent_uftns"]


def stats():
    return http.get(f"{STAND_IN}/stats").json()


def same(found, wanted):
    assert found == wanted, f"{found!r}, wanted {wanted!r}"


def eventually(find, wanted):
    deadline = time.monotonic() + 60
    while (found := find()) != wanted and time.monotonic() < deadline:
        time.sleep(0.02)
    same(found, wanted)


def body(content="hello", **fields):
    return {"model": MODEL, "messages": [{"role": "user", "content": content}]} | fields


def chat(client, content="hello", **fields):
    return client.chat.completions.create(**body(content, **fields))


def refused(request, status, code, words="", param=None):
    """Checks that `request` fails with this error, and that clients will not retry it."""
    try:
        raise AssertionError(f"answered: {request()}")
    except openai.APIStatusError as error:
        found = error.status_code, error.code, error.param, error.response.headers["x-should-retry"]
        same((found, error.body), ((status, code, param, "false"), error.body))
        assert words in error.body["message"], error


def every_refusal_has_the_openai_format_and_is_free():
    client, poor, before = new_client("refused"), new_client("poor", 0.0001), stats()["requests"]
    refused(lambda: client.with_options(api_key="guessed").models.list(), 401, "invalid_api_key", "node token add")
    refused(lambda: client.images.generate(prompt="a"), 404, "unknown_url", "chat/completions, embeddings")
    for base in [f"{API}/v1", API, f"{API}/openai"]:
        refused(lambda: chat(client.with_options(base_url=base)), 404, "unknown_url", "must end with /openai/v1")
    refused(client.chat.completions.list, 405, "method_not_allowed")
    refused(lambda: chat(client, model="gpt-5"), 404, "model_not_found", f"{MODEL}, plain")
    refused(lambda: client.models.retrieve("gpt-5"), 404, "model_not_found", MODEL)
    refused(lambda: chat(client, model=None), 400, "invalid_value", param="model")
    refused(lambda: client.post("embeddings", cast_to=object, body=[]), 400, "invalid_json")
    refused(lambda: chat(client, extra_headers={"Origin": "http://evil.example"}), 403, "permission_denied")
    refused(lambda: chat(client, extra_body={"lora": []}), 400, "unsupported_parameter", param="lora")
    image = [{"type": "image_url", "image_url": {"url": "http://169.254.169.254/"}}]
    refused(lambda: chat(client, image), 400, "unsupported_parameter", "data:", "messages[0].content[0].image_url.url")
    hosted = {"model": MODEL, "input": "a", "tools": [{"type": "web_search"}]}
    refused(lambda: client.responses.create(**hosted), 400, "unsupported_parameter", param="tools[0].type")
    refused(lambda: chat(client, max_tokens=10**9), 429, "insufficient_quota", "max_tokens")
    refused(lambda: chat(poor), 429, "insufficient_quota", "0.000100 FTNS")
    with send_raw(client, b"", length=(32 << 20) + 1) as connection:
        answer = connection.makefile().read()
        assert answer.startswith("HTTP/1.1 413") and '"code":"request_too_large"' in answer, answer
    same((stats()["requests"] - before, spent(client), spent(poor)), (0, 0, 0))
    shell("mesh30k node token revoke refused")
    refused(lambda: chat(client), 401, "invalid_api_key")


def send_raw(client, content, length=None):
    address = urlsplit(API)
    connection = socket.create_connection((address.hostname, address.port))
    head = f"Host: {address.netloc}\r\nAuthorization: Bearer {client.api_key}\r\nContent-Type: application/json\r\n"
    head += f"Connection: close\r\nContent-Length: {length or len(content)}\r\n\r\n"
    connection.sendall(f"POST /openai/v1/chat/completions HTTP/1.1\r\n{head}".encode() + content)
    return connection


def names_and_bodies_are_kept(client):
    same(client.models.retrieve(MODEL).id, MODEL)
    same(http.get(f"{BASE}/models/{MODEL}", headers=bearer(client)).json()["id"], MODEL)
    (owner,) = (row["owner"] for row in http.get(f"{API}/v1/model-servers").json() if row["model"]["id"] == MODEL)
    same(chat(client, model=f"{MODEL}@{owner}").model, MODEL)
    own = http.get(f"{API}/v1/budget", headers=bearer(client)).json()["account"]
    refused(lambda: chat(client, model=f"{MODEL}@{own}"), 404, "model_not_found")
    sent = f'{{"messages":[{{"role":"user","content":"a"}}],"model":"{MODEL}","z":{{"b": 1.10,"a":"\\u00e9"}}}}'
    headers = {"Authorization": f"Bearer {shell('mesh30k node token owner')}", "Content-Type": "application/json"}
    same(http.post(f"{BASE}/chat/completions", content=sent, headers=headers).status_code, 200)
    same(stats()["last"], sent)


def repeated_key_is_paid_once():
    client, before = new_client("repeat"), stats()["requests"]
    for stream in [False, True]:
        headers = bearer(client) | {"Idempotency-Key": str(stream)}
        first, second = (http.post(f"{BASE}/chat/completions", json=body(stream=stream), headers=headers) for _ in "12")
        same((second.status_code, second.text), (200, first.text.replace(": keep-alive\n\n", "")))
    refused(lambda: chat(client, "other", extra_headers=headers), 409, "idempotency_key_reused")
    same(stats()["requests"] - before, 2)
    *_, bill, done = first.text.strip().split("\n\n")
    same((json.loads(bill.removeprefix(": mesh30k "))["usage"]["completion_tokens"], done), (8, "data: [DONE]"))


def silent_stream_stays_alive_and_a_disconnect_stops_it():
    client, before = new_client("leaving"), stats()
    impatient = bearer(client) | {"x-stainless-read-timeout": "4"}
    for tokens in [0, 2]:
        request = body(f"#stall={tokens}", stream=True)
        with http.stream("POST", f"{BASE}/chat/completions", json=request, headers=impatient) as answer:
            lines = answer.iter_lines()
            events = (line for line in lines if line.startswith("data:"))
            same((answer.status_code, [f"w{i} " in next(events) for i in range(tokens)]), (200, [True] * tokens))
            same(next(filter(None, lines)), ": keep-alive")
            eventually(lambda: stats()["active"], 1)
        eventually(lambda: stats()["active"], 0)
        if not tokens:
            eventually(lambda: spent(client), 0)
    with send_raw(client, json.dumps(body("#stall=1")).encode()):
        eventually(lambda: stats()["active"], 1)
    eventually(lambda: [stats()[count] - before[count] for count in ["requests", "disconnects"]], [3, 3])


def broken_stream_is_not_reported_as_complete(client):
    chunks = []
    try:
        chunks.extend(chat(client, "#cut=3", stream=True))
        raise AssertionError(f"complete: {chunks}")
    except openai.APIError as error:
        same((error.code, [chunk.choices[0].finish_reason for chunk in chunks]), ("answer_failed", [None] * 3))
    try:
        raise AssertionError(f"complete: {list(client.responses.create(model=MODEL, input='#die=3', stream=True))}")
    except openai.APIError as error:
        # The reset can overtake the tokens.
        assert error.code in ["answer_failed", "model_unavailable"], error


def plain_text_is_wrapped(client):
    reply = chat(client, model="plain")
    same((reply.model, reply.choices[0].message.content, reply.choices[0].finish_reason), ("plain", "Grüße\n", "stop"))
    with client.chat.completions.stream(**body(model="plain"), stream_options={"include_usage": True}) as stream:
        streamed = stream.get_final_completion()
    same((streamed.choices[0].message.content, streamed.usage.completion_tokens), ("Grüße\n", reply.usage.completion_tokens))
    same(client.responses.create(model="plain", input="a").output_text, "Grüße\n")
    with client.responses.stream(model="plain", input="a") as stream:
        same(stream.get_final_response().output_text, "Grüße\n")
    refused(lambda: client.embeddings.create(model="plain", input="a"), 400, "unsupported_endpoint")


every_refusal_has_the_openai_format_and_is_free()
repeated_key_is_paid_once()
silent_stream_stays_alive_and_a_disconnect_stops_it()
shared = new_client("shared")
names_and_bodies_are_kept(shared)
plain_text_is_wrapped(shared)
same([item.embedding for item in shared.embeddings.create(model=MODEL, input=["a", "bb"]).data], [[1, 0.5, -1], [2, 0.5, -1]])
broken_stream_is_not_reported_as_complete(shared)
