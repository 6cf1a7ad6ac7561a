"""A deterministic model for the example plans. It answers in the requested JSON schema, and logs each prompt.

It has a flaw that the examples must deal with: it invents a quote about the weather.
"""

import itertools
import json
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

SPLITS = {"weather": ["cold", "wind"], "cold": ["frost", "ice"], "frost": ["dew", "fog"]}
DRAFTS = itertools.count()
MEDIAN = "def median(numbers):\n    ordered = sorted(numbers)\n    half = len(ordered) // 2\n    return "
RIGHT = f"Here it is:\n```python\n{MEDIAN}(ordered[half] + ordered[~half]) / 2\n\nprint(median(input()))\n```\nDone."


def program(prompt):
    """Of three drafts, one is right, one is corrected if it sees its failed test, and one always exits early."""
    if "assert median([4, 1, 3, 2])" in prompt:
        return RIGHT
    drafts = [RIGHT, f"```\n{MEDIAN}ordered[half]", "import os\ndef median(numbers):\n    os._exit(0)\nThat is all."]
    return drafts[2 if "ended before its tests" in prompt else next(DRAFTS) % 3]


def answer(prompt, schema):
    if "def median" in prompt:
        return program(prompt)
    fields = schema.get("properties", {})
    last = prompt.splitlines()[-1]
    if last.startswith("Part to split: "):
        return {"parts": SPLITS.get(last.split()[-1], [])}
    if "parts" in fields:
        return {"parts": ["battery", "weather", "chemistry"]}
    if "route" in fields:
        return {"question": f"What about the {last.split()[-1]}?", "route": "expert" if "chemistry" in last else "notes"}
    if "quote" in fields:
        return {"answer": "See the quote.", "quote": prompt.splitlines()[1] if "battery" in last else "It never snows here."}
    if "by" in fields:
        goal, seen = map(int, re.findall(r"-?\d+", prompt))
        return {"by": max(-2, min(2, goal - seen))}
    if "label" in fields:
        return {"label": "billing" if re.search("invoice|refund", prompt) else "feature" if "add" in prompt else "bug"}
    return f"An answer to: {last}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/v1/models":
            return self.send_error(404)
        self.reply("application/json", json.dumps({"object": "list", "data": [{"id": "stand-in", "object": "model"}]}))

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        prompt = request["messages"][-1]["content"]
        with open("prompts.jsonl", "a") as log:
            log.write(json.dumps(prompt) + "\n")
        schema = request.get("response_format", {}).get("json_schema", {}).get("schema", {})
        content = json.dumps(answer(prompt, schema)) if schema else answer(prompt, schema)
        part = "delta" if request.get("stream") else "message"
        choice = {"index": 0, part: {"role": "assistant", "content": content}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 9, "completion_tokens": 3, "total_tokens": 12}
        body = json.dumps({"id": "1", "created": 0, "model": "stand-in", "choices": [choice], "usage": usage})
        if request.get("stream"):
            return self.reply("text/event-stream", f"data: {body}\n\ndata: [DONE]\n\n")
        self.reply("application/json", body)

    def reply(self, kind, body):
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{server.server_port} listens", flush=True)
server.serve_forever()
