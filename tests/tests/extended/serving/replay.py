"""An OpenAI-compatible server in a thread, which replays a model's recorded answers to GSM8K or follows a script."""

import gzip
import json
import select
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DATA = Path(__file__).parent / "../../../../node/models/core/tests/data/gsm8k.jsonl.gz"
RECORDS = [json.loads(line) for line in gzip.decompress(DATA.read_bytes()).splitlines()]
RESPONSES = {record["question"]: record["responses"] for record in RECORDS}


@dataclass
class Script:
    """What a server does with every request."""

    text: str = ""
    delay_s: float = 0
    status: int = 200
    # The pause between the text of a stream and its end.
    end_delay_s: float = 0


class Replay(ThreadingHTTPServer):
    def __init__(self, model, billions):
        super().__init__(("127.0.0.1", 0), Handler)
        self.model, self.billions = model, billions
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.follow(None)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def follow(self, script):
        """Forgets the earlier requests. Without a script, the server replays."""
        self.script, self.requests, self.cancelled = script, [], 0


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def send(self, status, text, kind="application/json"):
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        if self.path != "/v1/models":
            return self.send(404, "{}")
        self.send(200, json.dumps({"data": [{"id": self.server.model, "meta": {"n_params": self.server.billions * 10**9}}]}))

    def do_POST(self):
        server = self.server
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path != "/v1/chat/completions":
            return self.send(404, "{}")
        question = request["messages"][-1]["content"]
        server.requests.append(request)
        # A council or a check appends its instruction as a paragraph.
        script = server.script or Script(RESPONSES.get(question.split("\n\n")[0], {}).get(server.model, "ok"))
        # The connection becomes readable when the node closes it.
        if select.select([self.connection], [], [], script.delay_s)[0]:
            server.cancelled += 1
            return
        if script.status != 200:
            return self.send(script.status, json.dumps({"error": {"message": script.text}}))
        usage = {"prompt_tokens": len(question) // 4, "completion_tokens": len(script.text) // 4 + 1}
        choice = {"index": 0, "finish_reason": "stop"}
        message = {"role": "assistant", "content": script.text}
        head = {"id": "chatcmpl-1", "created": 0, "model": server.model, "usage": usage | {"total_tokens": sum(usage.values())}}
        if request.get("stream") and script.end_delay_s:
            self.send(200, f"data: {json.dumps({'choices': [{'index': 0, 'delta': message}]})}\n\n", "text/event-stream")
            if select.select([self.connection], [], [], script.end_delay_s)[0]:
                server.cancelled += 1
            return
        if request.get("stream"):
            chunk = head | {"object": "chat.completion.chunk", "choices": [choice | {"delta": message}]}
            return self.send(200, f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n", "text/event-stream")
        self.send(200, json.dumps(head | {"object": "chat.completion", "choices": [choice | {"message": message}]}))
