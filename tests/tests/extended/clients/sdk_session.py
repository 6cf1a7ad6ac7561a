"""Holds sessions with an official SDK, which has only the settings of `mesh30k model env`.

Usage: sdk_session.py openai|claude PROMPT. Prints `API: ANSWER` for each session. It runs the tool if the model calls it.
"""

import json
import os
import subprocess
import sys

SCHEMA = {"type": "object", "properties": {"command": {"type": "string"}}, "required": ["command"]}
TOOL = {"name": "bash", "description": "Run a command"}
sdk, prompt = sys.argv[1:]


def run(arguments):
    # A real model must not choose what runs on this machine.
    assert arguments["command"] == "echo tool-ran-$((6*7))", arguments
    return subprocess.check_output(arguments["command"], shell=True, text=True)


def chat(client, history):
    tools = [{"type": "function", "function": {**TOOL, "parameters": SCHEMA}}]
    stream = client.chat.completions.create(model=os.environ["OPENAI_MODEL"], messages=history, tools=tools, stream=True)
    deltas = [choice.delta for chunk in stream for choice in chunk.choices]
    message = next((delta for delta in deltas if delta.tool_calls), None)
    if not message:
        return "".join(delta.content or "" for delta in deltas)
    call = message.tool_calls[0]
    result = {"role": "tool", "tool_call_id": call.id, "content": run(json.loads(call.function.arguments))}
    return chat(client, [*history, message, result])


def responses(client, history):
    tools = [{"type": "function", **TOOL, "parameters": SCHEMA}]
    response = client.responses.create(model=os.environ["OPENAI_MODEL"], input=history, tools=tools)
    call = next((item for item in response.output if item.type == "function_call"), None)
    if not call:
        return response.output_text
    result = {"type": "function_call_output", "call_id": call.call_id, "output": run(json.loads(call.arguments))}
    return responses(client, [*history, call, result])


def messages(client, history):
    tools = [{**TOOL, "input_schema": SCHEMA}]
    with client.messages.stream(model=os.environ["ANTHROPIC_MODEL"], max_tokens=16, messages=history, tools=tools) as stream:
        content = stream.get_final_message().content
    call = next((block for block in content if block.type == "tool_use"), None)
    if not call:
        return "".join(block.text for block in content)
    result = {"type": "tool_result", "tool_use_id": call.id, "content": run(call.input)}
    return messages(client, [*history, {"role": "assistant", "content": content}, {"role": "user", "content": [result]}])


start = [{"role": "user", "content": prompt}]
if sdk == "openai":
    from openai import OpenAI

    print("chat:", json.dumps(chat(OpenAI(max_retries=0), start)))
    print("responses:", json.dumps(responses(OpenAI(max_retries=0), start)))
else:
    from anthropic import Anthropic

    print("messages:", json.dumps(messages(Anthropic(max_retries=0), start)))
    key = os.environ.pop("ANTHROPIC_AUTH_TOKEN")
    print("x-api-key:", json.dumps(messages(Anthropic(api_key=key, max_retries=0), start)))
