"""A model server that answers every request with the same $SIZE embeddings, so that only their transfer takes time.

Usage: embedding_server.py PORT
"""

import json
import os
import random
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DIMENSIONS = 1_024
COUNT = int(os.environ["SIZE"])
ROWS = [
    {"object": "embedding", "index": index, "embedding": [random.uniform(-1, 1) for _ in range(DIMENSIONS)]}
    for index in range(COUNT)
]
USAGE = {"prompt_tokens": COUNT, "total_tokens": COUNT}
ANSWERS = {
    "/v1/models": json.dumps({"object": "list", "data": [{"id": "embed", "object": "model"}]}).encode(),
    "/v1/embeddings": json.dumps({"object": "list", "model": "embed", "data": ROWS, "usage": USAGE}).encode(),
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        body = ANSWERS.get(self.path, b"{}")
        self.send_response(200 if self.path in ANSWERS else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.do_GET()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
