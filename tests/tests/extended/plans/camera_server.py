"""An MCP server whose tool `shoot` returns a text and an image. It needs only the standard library."""

import json
import sys

PIXEL = "R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw=="
RESULTS = {
    "initialize": {
        "protocolVersion": "2025-06-18",
        "capabilities": {"tools": {}},
        "serverInfo": {"name": "camera", "version": "1"},
    },
    "tools/list": {"tools": [{"name": "shoot", "inputSchema": {"type": "object"}}]},
    "tools/call": {"content": [{"type": "text", "text": "the door"}, {"type": "image", "mimeType": "image/gif", "data": PIXEL}]},
}

for line in sys.stdin:
    request = json.loads(line)
    if "id" in request:
        result = RESULTS.get(request["method"])
        answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown method"}}
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **answer}), flush=True)
