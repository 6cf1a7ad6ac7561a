"""A stand-in for Hugging Face. It also writes `tiny.gguf`, and a `llama-server` that runs `stand_in.py`.

Every repository has the same two models and a draft model, and is gated: anyone can list it, but only the token `secret` shows its
checksums and opens its files. A listing has pages of two files. The first download of a file breaks in the middle.
The repository `lab/damaged` delivers wrong bytes. Each download is printed.
`lab/large` instead has a split model and a projector, which are also written to `large/`. `lab/stalled` has the same
files, but never answers a request for the rest of a file.
`/release` describes a release of llama.cpp as GitHub does. Its archive has both programs, and must get no token.

Both programs are in `llama/bin`. `llama-server` writes what it was given to the directory `--slot-save-path`.
It loads for as long as the file `llama-server.hold` exists, and with `--damaged` it cannot read its model.
With `--attack API_PORT`, it tries to escape, and writes what it has reached. With `--linger`, it starts a daemon.
`llama-fit-params` estimates 1 KiB for each token of a context that the owner has raised, and otherwise fails.
"""

import hashlib
import http.server
import io
import json
import pathlib
import struct
import tarfile
import threading

LLAMA_SERVER = """#!/usr/bin/env python3
import argparse, os, pathlib, socket, sys, time
parser = argparse.ArgumentParser()
for name in "model", "alias", "host", "port", "mmproj", "slot-save-path", "attack":
    parser.add_argument(f"--{name}")
parser.add_argument("--damaged", action="store_true")
parser.add_argument("--linger", action="store_true")
parser.add_argument("--version", action="version", version="9222")
given = parser.parse_args()
assert given.host == "127.0.0.1" and open(given.model, "rb").read(4) == b"GGUF"
if given.slot_save_path:
    state = pathlib.Path(given.slot_save_path)
    print(given.mmproj, file=open(state / "projector", "w"), flush=True)
    print(os.getpid(), given.model, file=open(state / "started", "w"), flush=True)
    print(os.getpid(), file=open(state / "starts", "a"), flush=True)
def open_port():
    with socket.socket() as unbound:
        unbound.listen()
        if not unbound.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            raise PermissionError
def open_sctp():
    try:
        socket.socket(socket.AF_INET, socket.SOCK_SEQPACKET)
    except PermissionError:
        raise
    except OSError:
        pass  # Only this kernel's lack of SCTP has stopped it.
if given.attack:
    attacks = {
        "keys": lambda: open(pathlib.Path(given.model).parents[2] / "keys/validator.key"),
        "home": lambda: open(pathlib.Path.home() / "tiny.gguf"),
        "api": lambda: socket.socket().connect(("127.0.0.1", int(given.attack))),
        "udp": lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("127.0.0.1", 9)),
        "port": open_port,
        "sctp": open_sctp,
    }
    with open(state / "reached", "w") as reached:
        for name, attack in attacks.items():
            try:
                attack()
                print(name, file=reached)
            except PermissionError:
                pass
if given.linger:
    if not (child := os.fork()):
        try:
            os.setsid()
        finally:
            time.sleep(120)
            os._exit(0)
    print(child, file=open(state / "child", "w"), flush=True)
if given.damaged:
    sys.exit(f"error loading model: {given.model} is corrupted")
while os.path.exists("llama-server.hold"):
    time.sleep(0.02)
script = os.path.join(os.path.dirname(sys.argv[0]), "stand_in.py")
options = ["--model", given.alias, "--port", given.port, "--api-key", os.environ["LLAMA_API_KEY"], "--always", "#name"]
os.execvp("python3", ["python3", script, *options])
"""
LLAMA_FIT_PARAMS = """#!/bin/sh
[ "$LLAMA_ARG_CTX_SIZE" -gt 32768 ] && echo "Host 0 $((LLAMA_ARG_CTX_SIZE / 1024)) 0"
"""


def gguf(values, architecture=b"llama", **split):
    def text(value):
        return struct.pack("<Q", len(value)) + value

    fields = text(b"general.license") + struct.pack("<I", 8) + text(b"mit")
    fields += text(b"general.architecture") + struct.pack("<I", 8) + text(architecture)
    for name, number in split.items():
        fields += text(f"split.{name}".replace("_", ".").encode()) + struct.pack("<IH", 2, number)
    tensor = text(b"weights") + struct.pack("<IQIQ", 1, values, 0, 0)
    header = b"GGUF" + struct.pack("<IQQ", 3, 1, 2 + len(split)) + fields + tensor
    return header + bytes(-len(header) % 32 + 4 * values)


PAGE_FILES = 2
FILES = {"mtp-Tiny-Q8_0.gguf": gguf(1_000), "Tiny-Q4_K_M.gguf": gguf(500_000), "Tiny-Q8_0.gguf": gguf(600_000)}
LARGE = {
    "Q4_K_M/Large-Q4_K_M-00001-of-00002.gguf": gguf(500_000, no=0, count=2, tensors_count=2),
    "Q4_K_M/Large-Q4_K_M-00002-of-00002.gguf": gguf(300_000, no=1, count=2, tensors_count=2),
    "mmproj-F16.gguf": gguf(100_000, b"clip"),
}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        files = LARGE if "/large/" in self.path or "/stalled/" in self.path else FILES
        has_access = self.headers["Authorization"] == "Bearer secret"
        if self.path.startswith("/release"):
            self.release()
        elif "/tree/c0ffee" in self.path:
            self.list(files, has_access)
        elif self.path.startswith("/api/models/"):
            self.reply(200, json.dumps({"sha": "c0ffee", "gated": "auto", "cardData": {"license": "apache-2.0"}}).encode())
        elif not has_access:
            self.reply(401, b"")
        else:
            data = files[self.path.split("/resolve/c0ffee/")[1]]
            if start := self.headers["Range"]:
                if "/stalled/" in self.path:
                    print("no more data", flush=True)
                    threading.Event().wait()
                rest = data[int(start.removeprefix("bytes=").removesuffix("-")) :]
                self.reply(206, rest.replace(b"\0", b"\1") if "damaged" in self.path else rest)
            else:
                print("download", self.path, flush=True)
                self.reply(200, data[: len(data) // 2], len(data))

    def list(self, files: dict[str, bytes], has_access: bool) -> None:
        listing, _, cursor = self.path.partition("&cursor=")
        end = int(cursor or 0) + PAGE_FILES
        page = [
            {"path": path, "lfs": {"oid": hashlib.sha256(data).hexdigest() if has_access else "*" * 64, "size": len(data)}}
            for path, data in [*files.items()][end - PAGE_FILES : end]
        ]
        link = f'<http://{self.headers["Host"]}{listing}&cursor={end}>; rel="next"' if end < len(files) else None
        self.reply(200, json.dumps(page).encode(), link=link)

    def release(self):
        if self.headers["Authorization"]:
            self.reply(400, b"")
        elif self.path == "/release":
            asset = {"size": len(ARCHIVE), "digest": f"sha256:{hashlib.sha256(ARCHIVE).hexdigest()}"}
            asset["browser_download_url"] = f"http://{self.headers['Host']}/release/archive"
            assets = [{**asset, "name": f"llama-b9222-bin-ubuntu-{cpu}.tar.gz"} for cpu in ("x64", "arm64")]
            self.reply(200, json.dumps({"assets": assets}).encode())
        else:
            print("download", self.path, flush=True)
            self.reply(200, ARCHIVE)

    def reply(self, status, body, length=None, link=None):
        self.send_response(status)
        if link:
            self.send_header("Link", link)
        self.send_header("Content-Length", str(length or len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


pathlib.Path("tiny.gguf").write_bytes(gguf(1_000))
pathlib.Path("large/Q4_K_M").mkdir(parents=True, exist_ok=True)
for path, data in LARGE.items():
    pathlib.Path("large", path).write_bytes(data)
for name, script in ("llama-server", LLAMA_SERVER), ("llama-fit-params", LLAMA_FIT_PARAMS):
    pathlib.Path("llama/bin", name).write_text(script)
    pathlib.Path("llama/bin", name).chmod(0o755)
packed = io.BytesIO()
with tarfile.open(fileobj=packed, mode="w:gz") as archive:
    archive.add("llama/bin", "llama-b9222")
ARCHIVE = packed.getvalue()
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{server.server_port} listens", flush=True)
server.serve_forever()
