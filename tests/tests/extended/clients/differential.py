"""Sends each request to llama.cpp's server directly and through the mesh, and compares the answers: differential.py URL

Status, content type, events, fields, their order and their values must agree, apart from ids, times and the bill.
"""

import json
import os
import subprocess
import sys

import httpx2

# These differ between any two answers of the server.
VOLATILE = {"id", "item_id", "call_id", "created", "created_at", "completed_at", "timings"}
SYSTEM = {"role": "system", "content": "Hi"}
QUESTION = [SYSTEM, {"role": "user", "content": "Weather in Paris?"}]
# The keys are not in alphabetical order, and the model generates them in this order.
SCHEMA = {"type": "object", "properties": {"z": {"const": 1}, "a": {"const": 2}}, "required": ["z", "a"]}
TOOLS = [{"type": "function", "function": {"name": "weather", "parameters": {"type": "object", "properties": {}}}}]
# The bias makes this small model begin with the call.
CALLING = {"tools": TOOLS, "tool_choice": "required", "logit_bias": [['{"', 15]]}
CALL = {"id": "1", "type": "function", "function": {"name": "weather", "arguments": "{}"}}
RESULT = [{"role": "assistant", "content": None, "tool_calls": [CALL]}, {"role": "tool", "tool_call_id": "1", "content": "Snow"}]
PIXEL = "data:image/gif;base64,R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw=="
USAGE = {"stream": True, "stream_options": {"include_usage": True}}


def chat(**fields):
    return "chat/completions", {"model": "smollm2", "messages": QUESTION, "max_tokens": 2} | fields


def said(content, **fields):
    return chat(messages=[SYSTEM, {"role": "user", "content": content}], **fields)


def response(**fields):
    return "responses", {"model": "smollm2", "input": QUESTION, "max_output_tokens": 2} | fields


def embedding(**fields):
    return "embeddings", {"model": "smollm2", "input": "Paris"} | fields


def without(name, case):
    return case[0], {key: value for key, value in case[1].items() if key != name}


# Each case has the expected status and a part of the answer, so that two equal failures do not pass as a success.
CASES = {
    "cut by max_tokens": (chat(), 200, '"length"'),
    "max_completion_tokens": (without("max_tokens", chat(max_completion_tokens=1)), 200, '"length"'),
    "no limit": (without("max_tokens", chat(grammar='root ::= "Yes"')), 200, '"stop"'),
    "max_tokens of -1": (chat(max_tokens=-1, grammar='root ::= "No"'), 200, '"No"'),
    "stop": (chat(stop=["a", "e", "i", " "], max_tokens=9), 200, '"stop"'),
    "seed": (chat(temperature=1.5, seed=7), 200, "content"),
    "sampling options": (chat(temperature=1, seed=8, top_p=0.9, top_k=20, min_p=0.01), 200, "content"),
    "penalties": (chat(presence_penalty=1, frequency_penalty=1), 200, "content"),
    "logit_bias": (chat(logit_bias={"1000": 100}), 200, "content"),
    "logprobs": (chat(logprobs=True, top_logprobs=2), 200, "top_logprobs"),
    "null and unknown fields": (chat(stop=None, user="ann", metadata={"a": "b"}, next_year=1), 200, "content"),
    "reasoning options": (chat(reasoning_effort="low", chat_template_kwargs={"enable_thinking": False}), 200, "content"),
    "json_object": (chat(response_format={"type": "json_object"}), 200, "content"),
    "json_schema": (
        chat(response_format={"type": "json_schema", "json_schema": {"name": "s", "schema": SCHEMA}}, max_tokens=6),
        200,
        r'\"z\"',
    ),
    "stream": (chat(stream=True), 200, "[DONE]"),
    "stream with usage": (chat(**USAGE), 200, "total_tokens"),
    "stream with logprobs": (chat(stream=True, logprobs=True, top_logprobs=1), 200, "top_logprobs"),
    "stream of a character in several tokens": (chat(stream=True, grammar='root ::= "🦀"', max_tokens=9), 200, "🦀"),
    "developer role": (chat(messages=[SYSTEM | {"role": "developer"}, QUESTION[1]]), 200, "content"),
    "content parts": (said([{"type": "text", "text": "Weather in Paris?"}]), 200, "content"),
    "assistant prefill": (chat(messages=[*QUESTION, {"role": "assistant", "content": "It"}]), 200, "content"),
    "tool result": (chat(messages=QUESTION + RESULT, tools=TOOLS), 200, "content"),
    "escapes and Unicode": (said('"\\\n\u00e9'), 200, "content"),
    "tool_choice none": (chat(tools=TOOLS, tool_choice="none"), 200, "content"),
    "tool call": (chat(**CALLING, max_tokens=24), 200, '"finish_reason":"tool_calls"'),
    "streamed tool call": (chat(**CALLING, **USAGE, parallel_tool_calls=False, max_tokens=24), 200, '"arguments"'),
    "response with a tool call": (
        response(**CALLING | {"tools": [{"type": "function", **TOOLS[0]["function"]}]}, max_output_tokens=24),
        200,
        "function_call",
    ),
    "response": (response(), 200, "output_text"),
    "streamed response": (response(stream=True), 200, "response.completed"),
    "response with instructions": (response(instructions="Hi", input="Weather in Paris?", store=False), 200, "output_text"),
    "two choices": (chat(n=2, max_tokens=1, messages=[SYSTEM], cache_prompt=False), 200, '"index":1'),
    "cut by the context": (without("max_tokens", said("a " * 236, ignore_eos=True)), 200, '"length"'),
    "stream cut by the context": (without("max_tokens", said("a " * 236, ignore_eos=True, stream=True)), 200, '"length"'),
    "context overflow": (said("a " * 400), 400, "exceed_context_size_error"),
    "context overflow in a stream": (said("a " * 400, stream=True), 400, "exceed_context_size_error"),
    "inline image": (said([{"type": "image_url", "image_url": {"url": PIXEL}}]), 500, "image input is not supported"),
    "inline audio": (said([{"type": "input_audio", "input_audio": {"data": "AAAA", "format": "wav"}}]), 500, "audio input"),
    "unknown content part": (said([{"type": "smell"}]), 400, "error"),
    "no messages": (without("messages", chat()), 400, "messages"),
    "messages of the wrong type": (chat(messages="hello"), 400, "messages"),
    "message without content": (chat(messages=[{"role": "user"}]), 400, "content"),
    "too many choices": (chat(n=9), 400, "error"),
    "invalid response_format": (chat(response_format={"type": "yaml"}), 400, "response_format"),
    "invalid tool_choice": (chat(tools=TOOLS, tool_choice="maybe"), 400, "tool_choice"),
    "malformed tool": (chat(tools=[{"type": "function"}]), 500, "tool"),
    "response without input": (without("input", response()), 400, "input"),
    "embedding": (embedding(), 200, '"embedding"'),
    "embedding in base64": (embedding(encoding_format="base64"), 200, "base64"),
    "embedding without input": (without("input", embedding()), 400, "input"),
}


def stable(pairs):
    return [(key, None if key in VOLATILE else value) for key, value in pairs if key != "mesh30k"]


def comparable(answer):
    """Returns the status, the content type, and the JSON or the events of an answer."""
    kind = answer.headers["content-type"].split(";")[0]
    lines = [f"data: {answer.text}"] if kind == "application/json" else answer.text.split("\n")
    lines = [line for line in lines if line and not line.startswith(":")]
    parsed = [json.loads(line[6:], object_pairs_hook=stable) if line.startswith("data: {") else line for line in lines]
    return answer.status_code, kind, parsed


def main():
    key = subprocess.check_output("mesh30k node token add differential --spend 50", shell=True, text=True).strip()
    server = httpx2.Client(base_url=f"{sys.argv[1]}/v1", timeout=120)
    mesh = httpx2.Client(
        base_url=f"{os.environ['MESH30K_API']}/openai/v1", headers={"Authorization": f"Bearer {key}"}, timeout=120
    )
    failures, cached = [], None
    for name, ((path, body), status, words) in CASES.items():
        # A cached prompt changes the rounding of the logits and the usage, so both requests must find it cached.
        prompt = path, body.get("messages"), body.get("input"), body.get("tools")
        if status == 200 and prompt != cached:
            server.post(path, json=body | {"max_tokens": 1, "max_output_tokens": 1})
            cached = prompt
        direct, meshed = server.post(path, json=body), mesh.post(path, json=body)
        if direct.status_code != status or words not in direct.text:
            failures.append(f"{name}: wanted {status} with {words}, but the server said {direct.status_code} {direct.text[:2000]}")
        elif comparable(direct) != comparable(meshed):
            failures.append(f"{name}:\n  direct {direct.text[:2000]}\n  mesh {meshed.status_code} {meshed.text[:2000]}")
    # Token ids mean other words to each model, so the mesh refuses what the server would take.
    path, body = embedding(input=[1000, 1001])
    assert (server.post(path, json=body).status_code, mesh.post(path, json=body).status_code) == (200, 400)
    print(*failures, f"{len(CASES) - len(failures)} of {len(CASES)} kinds of request agree", sep="\n")
    sys.exit(bool(failures))


main()
