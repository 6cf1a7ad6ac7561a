"""A model server that calls a tool, in the chat completions, Responses and Anthropic Messages formats.

It prints `URL listens`. If a request offers a shell tool, the server calls it once. When the request has the tool's result,
the server repeats it. Only a client that has run the command can therefore receive `tool-ran-42`.
`GET /` returns an empty page, which gives a browser an origin.
"""

import json
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "scripted"
COMMAND = "echo tool-ran-$((6*7))"
# The arguments for the shell tools of Codex and of the other clients.
ARGUMENTS = {"exec_command": {"cmd": COMMAND}, "bash": {"command": COMMAND, "description": "Print a word"}}
USAGE = {"input_tokens": 3, "output_tokens": 1}


def chat(tool, text):
    """Like the next two functions, returns the whole answer and its events."""
    head = {"id": "chat_1", "created": 1, "model": MODEL}
    usage = {"prompt_tokens": 3, "completion_tokens": 1, "total_tokens": 4}
    message = {"role": "assistant", "content": text}
    if tool:
        function = {"name": tool, "arguments": json.dumps(ARGUMENTS[tool])}
        call = {"index": 0, "id": "call_1", "type": "function", "function": function}
        message = {"role": "assistant", "tool_calls": [call]}
    end = {"index": 0, "finish_reason": "tool_calls" if tool else "stop"}
    chunk = {**head, "object": "chat.completion.chunk"}
    return {**head, "object": "chat.completion", "choices": [{**end, "message": message}], "usage": usage}, [
        {**chunk, "choices": [{"index": 0, "delta": message, "finish_reason": None}]},
        {**chunk, "choices": [{**end, "delta": {}}], "usage": usage},
        "[DONE]",
    ]


def responses(tool, text):
    if tool:
        item = {"type": "function_call", "id": "item_1", "call_id": "call_1", "name": tool}
        item["arguments"] = json.dumps(ARGUMENTS[tool])
        start = item
        deltas = []
    else:
        start = {"type": "message", "id": "item_1", "role": "assistant", "content": []}
        item = {**start, "content": [{"type": "output_text", "text": text, "annotations": []}]}
        place = {"item_id": "item_1", "output_index": 0, "content_index": 0}
        deltas = [{"type": "response.output_text.delta", **place, "delta": text}]
    head = {"id": "resp_1", "object": "response", "model": MODEL}
    response = {**head, "status": "completed", "output": [item], "usage": {**USAGE, "total_tokens": 4}}
    return response, [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": []}},
        {"type": "response.output_item.added", "output_index": 0, "item": start},
        *deltas,
        {"type": "response.output_item.done", "output_index": 0, "item": item},
        {"type": "response.completed", "response": response},
    ]


def messages(tool, text):
    if tool:
        start = {"type": "tool_use", "id": "call_1", "name": tool, "input": {}}
        block = {**start, "input": ARGUMENTS[tool]}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(ARGUMENTS[tool])}
    else:
        start = {"type": "text", "text": ""}
        block = {**start, "text": text}
        delta = {"type": "text_delta", "text": text}
    head = {"id": "msg_1", "type": "message", "role": "assistant", "model": MODEL, "usage": USAGE}
    end = {"stop_reason": "tool_use" if tool else "end_turn"}
    return {**head, **end, "content": [block]}, [
        {"type": "message_start", "message": {**head, "content": []}},
        {"type": "content_block_start", "index": 0, "content_block": start},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": end, "usage": USAGE},
        {"type": "message_stop"},
    ]


def event(value):
    if isinstance(value, str):
        return f"data: {value}\n\n"
    name = f"event: {value['type']}\n" if "type" in value else ""
    return f"{name}data: {json.dumps(value)}\n\n"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/":
            self.reply("<!doctype html><title>Chat</title>", "text/html")
        elif self.path == "/v1/models":
            self.reply(json.dumps({"object": "list", "data": [{"id": MODEL, "object": "model", "max_model_len": 65536}]}))
        else:
            self.not_found()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        formats = {"/v1/chat/completions": chat, "/v1/responses": responses, "/v1/messages": messages}
        answer = formats.get(self.path.split("?")[0])
        if not answer:
            return self.not_found()
        request = json.loads(body)
        offered = [tool.get("function", tool).get("name") for tool in request.get("tools") or []]
        tool = next((name for name in offered if name in ARGUMENTS and "call_1" not in body), None)
        result = re.search(r"tool-ran-\d+", body)
        whole, events = answer(tool, result[0] if result else "no tool has run")
        if request.get("stream"):
            self.reply("".join(map(event, events)), "text/event-stream")
        else:
            self.reply(json.dumps(whole))

    def not_found(self):
        self.reply(json.dumps({"error": {"message": "not found"}}), status=404)

    def reply(self, text, kind="application/json", status=200):
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    print(f"http://127.0.0.1:{server.server_port} listens", flush=True)
    server.serve_forever()
