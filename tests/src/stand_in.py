"""A stand-in for llama.cpp's server, or for Ollama. It needs only the standard library.

It prints `URL listens`, then answers with the tokens `w0 w1 w2 ...`. A prompt has one token per four bytes.
Words in the last message of a request, or in --always, choose other behaviour:

  #tokens=N   answer with N tokens            #status=N   answer with this HTTP error
  #think=N    first reason for N tokens       #stall=N    go silent after N tokens (0: before the headers)
  #endless    never stop                      #die=N      reset the connection after N tokens
  #name       answer with the model's name    #cut=N      end the stream after N tokens, without [DONE]
  #echo       answer with the last message    #tool       call the first tool (#tool=bad: with invalid JSON)
  #bare       end a complete stream without [DONE]
  #wedge      never answer this or any later prompt

GET /stats returns the counts of `requests`, generated `tokens`, `disconnects`, `active` and `active_max`
requests and `connections`, and the `last` request body as text. With --record, `bodies` has all of them.
"""

import argparse
import asyncio
import json
import re
import time

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--model", action="append", help="a model to list; repeat for several (default: stand-in)")
parser.add_argument("--port", type=int, default=0)
parser.add_argument("--api-key", help="require this key")
parser.add_argument("--rate", type=float, default=0, help="tokens per second of each answer (default: unlimited)")
parser.add_argument("--slots", type=int, default=4, help="answers at once; other requests wait")
parser.add_argument("--context", type=int, default=1 << 20, help="context window in tokens")
parser.add_argument("--stated-context", type=int, help="claim this context window instead")
parser.add_argument("--parameters", type=int, default=10**9)
parser.add_argument("--tokens", type=int, default=8, help="length of an answer")
parser.add_argument("--always", default="", help="behaviour of every request, such as '#status=500'")
parser.add_argument("--script", type=open, help="answer each request with the next line of this file")
parser.add_argument("--embeddings-only", action="store_true")
parser.add_argument("--all-endpoints", action="store_true", help="also serve Anthropic messages and FIXED_ANSWERS")
parser.add_argument("--ollama", action="store_true", help="describe models and read token limits as Ollama does")
parser.add_argument("--record", action="store_true", help="keep all request bodies")
options = parser.parse_args()
models = options.model or ["stand-in"]
stats = dict(requests=0, tokens=0, disconnects=0, active=0, active_max=0, connections=0, last="", bodies=[])
# The first of these fields that a request has limits its answer.
LIMIT_FIELDS = ("max_output_tokens", "max_tokens") if options.ollama else ("max_output_tokens", "max_completion_tokens", "max_tokens")
OLLAMA_ANSWERS = {
    "/v1/models": {"object": "list", "data": [{"id": it, "object": "model", "owned_by": "library"} for it in models]},
    "/api/tags": {"models": [{"name": it, "model": it, "details": {}} for it in models]},
    "/api/show": {"details": {"family": "llama"}, "capabilities": ["completion"], "model_info": {}},
    "/api/ps": {"models": [{"name": it, "model": it, "context_length": options.context} for it in models]},
}
FIXED_ANSWERS = {
    "/v1/messages/count_tokens": ("application/json", '{"input_tokens": 3}'),
    "/v1/completions": ("application/json", '{"choices": [{"text": "completed", "finish_reason": "stop"}]}'),
    "/infill": ("text/event-stream", 'data: {"content": "filled"}\n\ndata: {"content": "", "stop": true}\n\n'),
    "/completion": ("application/json", '{"content": "native", "stop": true, "timings": {"prompt_n": 5, "predicted_n": 2}}'),
    "/tokenize": ("application/json", '{"tokens": [100, 101]}'),
    "/detokenize": ("application/json", '{"content": "detokenized"}'),
    "/apply-template": ("application/json", '{"prompt": "templated"}'),
    "/v1/rerank": ("application/json", '{"results": [{"index": 0, "relevance_score": 1}]}'),
    "/v1/audio/transcriptions": ("application/json", '{"text": "heard"}'),
    "/v1/audio/translations": ("text/plain", "translated"),
    "/v1/audio/speech": ("audio/wav", "RIFF"),
}


class Refusal(Exception):
    def __init__(self, status, message, kind="invalid_request_error"):
        self.status, self.body = status, {"error": {"code": status, "message": message, "type": kind}}


def send_json(writer, value, status=200):
    body = json.dumps(value).encode()
    head = f"HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write(head.encode() + body)


def send_event(writer, data, name=None):
    event = f"event: {name}\n" if name else ""
    event = f"{event}data: {data if isinstance(data, str) else json.dumps(data)}\n\n".encode()
    writer.write(b"%x\r\n%s\r\n" % (len(event), event))


def text_of(value):
    if isinstance(value, dict):
        return text_of(value.get("content") or value.get("text") or "")
    return " ".join(map(text_of, value)) if isinstance(value, list) else str(value)


class Generation:
    """The answer to one request."""

    def __init__(self, request, writer):
        self.request, self.writer, self.count, self.finish_reason = request, writer, 0, "stop"
        prompt = request.get("messages", request.get("input", ""))
        self.last = text_of(prompt[-1:] if isinstance(prompt, list) else prompt)
        self.asked = dict(re.findall(r"#([a-z]+)=?(\w*)", f"{options.always} {self.last}"))
        self.prompt_tokens = len(text_of(prompt).encode()) // 4 + 1
        if "wedge" in self.asked:
            options.always += " #stall=0"
            self.asked["stall"] = "0"
        if "status" in self.asked:
            raise Refusal(int(self.asked["status"]), f"the stand-in answers {self.asked['status']}")
        if self.prompt_tokens >= options.context:
            message = f"request ({self.prompt_tokens} tokens) exceeds the available context size ({options.context} tokens)"
            raise Refusal(400, message + ", try increasing it", "exceed_context_size_error")

    def planned(self):
        for number in range(int(self.asked.get("think", 0))):
            yield "reasoning", f"r{number} "
        if options.script:
            yield "content", options.script.readline()
        elif "name" in self.asked or "echo" in self.asked:
            yield "content", self.request["model"] if "name" in self.asked else self.last
        elif "tool" in self.asked:
            function = {"name": self.request["tools"][0]["function"]["name"]}
            function["arguments"] = '{"a": ' if self.asked["tool"] == "bad" else "{}"
            self.finish_reason = "tool_calls"
            yield "tool_calls", [{"index": 0, "id": "call_1", "type": "function", "function": function}]
        else:
            for number in range(1 << 60 if "endless" in self.asked else int(self.asked.get("tokens", options.tokens))):
                yield "content", f"w{number} "

    def is_at(self, fault):
        return self.asked.get(fault) == str(self.count)

    async def tokens(self):
        """Yields (field, value) at the token rate."""
        asked = next(filter(None, map(self.request.get, LIMIT_FIELDS)), options.context)
        limit, begun = min(asked, options.context - self.prompt_tokens), time.monotonic()
        for token in self.planned():
            if self.is_at("stall"):
                await asyncio.Future()
            if self.is_at("die"):
                self.writer.transport.abort()
                raise ConnectionResetError
            if self.is_at("cut"):
                return
            if self.count >= limit and "endless" not in self.asked:
                self.finish_reason = "length"
                return
            # A fixed schedule, so that a busy machine does not lower the rate.
            rate = options.rate or (100 if "endless" in self.asked else 0)
            await asyncio.sleep(max(0, begun + self.count / rate - time.monotonic()) if rate else 0)
            self.count += 1
            stats["tokens"] += 1
            yield token
            await self.writer.drain()

    async def open_stream(self):
        if self.is_at("stall"):
            await asyncio.Future()
        self.writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")

    def usage(self, prompt="prompt_tokens", completion="completion_tokens"):
        return {prompt: self.prompt_tokens, completion: self.count, "total_tokens": self.prompt_tokens + self.count}

    async def chat(self):
        base = {"id": f"chatcmpl-{stats['requests']}", "created": int(time.time()), "model": self.request["model"]}
        if not self.request.get("stream"):
            message = {"role": "assistant", "content": ""}
            async for field, value in self.tokens():
                message[field] = message[field] + value if field in message else value
            choice = {"index": 0, "message": message, "finish_reason": self.finish_reason}
            return send_json(self.writer, {**base, "object": "chat.completion", "choices": [choice], "usage": self.usage()})
        base["object"], role = "chat.completion.chunk", {"role": "assistant"}
        await self.open_stream()
        async for field, value in self.tokens():
            send_event(self.writer, {**base, "choices": [{"index": 0, "delta": {**role, field: value}, "finish_reason": None}]})
            role = {}
        if not self.is_at("cut"):
            send_event(self.writer, {**base, "choices": [{"index": 0, "delta": {}, "finish_reason": self.finish_reason}]})
            if (self.request.get("stream_options") or {}).get("include_usage"):
                send_event(self.writer, {**base, "choices": [], "usage": self.usage()})
            if "bare" not in self.asked:
                send_event(self.writer, "[DONE]")
        self.writer.write(b"0\r\n\r\n")

    async def responses(self):
        is_stream, text = self.request.get("stream"), ""
        if is_stream:
            await self.open_stream()
        async for _, value in self.tokens():
            text += value
            if is_stream:
                send_event(self.writer, {"type": "response.output_text.delta", "delta": value})
        output = [{"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": text}]}]
        response = {"id": "resp_1", "object": "response", "model": self.request["model"], "status": "completed"}
        response.update(output=output, usage=self.usage("input_tokens", "output_tokens"))
        if not is_stream:
            return send_json(self.writer, response)
        send_event(self.writer, {"type": "response.completed", "response": response})
        self.writer.write(b"0\r\n\r\n")

    async def messages(self):
        """Always streams."""

        def send(kind, **fields):
            send_event(self.writer, {"type": kind, **fields}, kind)

        await self.open_stream()
        send("message_start", message={"content": [], "usage": {"input_tokens": self.prompt_tokens, "output_tokens": 0}})
        send("content_block_start", index=0, content_block={"type": "text", "text": ""})
        async for _, value in self.tokens():
            send("content_block_delta", index=0, delta={"type": "text_delta", "text": value})
        if not self.is_at("cut"):
            send("content_block_stop", index=0)
            send("message_delta", delta={"stop_reason": "end_turn"}, usage={"output_tokens": self.count})
            send("message_stop")
        self.writer.write(b"0\r\n\r\n")

    async def embeddings(self):
        inputs = self.request["input"] if isinstance(self.request["input"], list) else [self.request["input"]]
        data = [{"object": "embedding", "index": i, "embedding": [len(it), 0.5, -1.0]} for i, it in enumerate(inputs)]
        usage = {"prompt_tokens": self.prompt_tokens, "total_tokens": self.prompt_tokens}
        send_json(self.writer, {"object": "list", "model": self.request["model"], "data": data, "usage": usage})


async def answer(path, headers, body, writer):
    if path == "/stats":
        return send_json(writer, stats)
    if path == "/health":
        return send_json(writer, {"status": "ok"})
    if options.api_key and (given := headers.get("authorization")) != f"Bearer {options.api_key}":
        raise Refusal(401, f"Invalid API Key: {given}", "authentication_error")
    if options.ollama and path in OLLAMA_ANSWERS:
        return send_json(writer, OLLAMA_ANSWERS[path])
    if path == "/v1/models":
        data = [{"id": it, "object": "model", "owned_by": "llamacpp", "meta": {"n_params": options.parameters}} for it in models]
        return send_json(writer, {"object": "list", "data": data})
    if path == "/props" and not options.ollama:
        settings = {"n_ctx": options.stated_context or options.context}
        return send_json(writer, {"total_slots": options.slots, "default_generation_settings": settings})
    if path == "/v1/rerank" and "query" not in json.loads(body):
        # This is how the node asks llama.cpp whether it runs as a reranker.
        raise Refusal(501, "This server does not support reranking", "not_supported_error")
    method = {"/v1/chat/completions": "chat", "/v1/responses": "responses", "/v1/embeddings": "embeddings"}.get(path)
    if options.all_endpoints and path == "/tokenize" and "content" not in json.loads(body):
        return send_json(writer, {"tokens": []})
    if options.all_endpoints and path in FIXED_ANSWERS:
        stats["last"] = f"{headers['content-type']}\n{body.decode()}"
        kind, text = FIXED_ANSWERS[path]
        return writer.write(f"HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
    if options.all_endpoints and path == "/v1/messages":
        method = "messages"
    if not method:
        raise Refusal(404, "File Not Found", "not_found_error")
    stats["requests"] += 1
    stats["last"] = body.decode()
    stats["bodies"] += [stats["last"]] * options.record
    request = json.loads(body)
    if request.get("model") not in models:
        raise Refusal(404, f"model {request.get('model')} not found", "not_found_error")
    if options.embeddings_only and method != "embeddings":
        raise Refusal(500, "the current context does not support logits computation", "server_error")
    generation = Generation(request, writer)
    async with slots:
        stats["active"] += 1
        stats["active_max"] = max(stats["active_max"], stats["active"])
        try:
            await getattr(generation, method)()
        finally:
            stats["active"] -= 1


async def answer_or_refuse(path, headers, body, writer):
    try:
        await answer(path, headers, body, writer)
    except Refusal as refusal:
        send_json(writer, refusal.body, refusal.status)
    except ConnectionError:
        pass


async def connection(reader, writer):
    """Reads the next request while it answers one, and so notices a client that disconnects."""
    stats["connections"] += 1
    task = None
    try:
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            task = asyncio.create_task(answer_or_refuse(first.split()[1], headers, body, writer))
    except (asyncio.IncompleteReadError, ConnectionError):
        stats["disconnects"] += bool(task and task.cancel())
        writer.close()


async def main():
    global slots
    slots = asyncio.Semaphore(options.slots)
    server = await asyncio.start_server(connection, "127.0.0.1", options.port, backlog=1024)
    print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]} listens", flush=True)
    await server.serve_forever()


asyncio.run(main())
