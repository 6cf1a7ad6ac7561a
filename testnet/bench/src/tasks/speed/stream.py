"""Both ends of a download through a forwarded port.

Usage: stream.py serve|download PORT
"""

import contextlib
import os
import random
import socket
import sys
import time
import zlib
from pathlib import Path

BLOCK = memoryview(random.Random(0).randbytes(1 << 20))
START_TIMEOUT_S = 60


def serve(port: int) -> None:
    """Sends each client as many bytes as it asks for."""
    server = socket.create_server(("127.0.0.1", port))
    while True:
        with contextlib.suppress(ConnectionError), server.accept()[0] as client:
            size = int(client.recv(32) or 0)
            for sent in range(0, size, len(BLOCK)):
                client.sendall(BLOCK[: size - sent])


def receive(port: int, buffer: memoryview) -> int:
    """Asks for enough bytes to fill `buffer`, and returns how many have arrived."""
    received = 0
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(str(len(buffer)).encode())
        while received < len(buffer) and (count := connection.recv_into(buffer[received:])):
            received += count
    return received


def download(port: int) -> None:
    """Waits until the port leads to the server. Then times $SIZE bytes, and prints their checksum."""
    # Fresh memory is slow, so all of it is written once before the measurement.
    buffer = memoryview(bytearray(b"x") * int(os.environ["SIZE"]))
    deadline = time.monotonic() + START_TIMEOUT_S
    while not receive(port, buffer[:1]):
        if time.monotonic() > deadline:
            sys.exit(f"port {port} leads nowhere after {START_TIMEOUT_S} s")
        time.sleep(0.1)

    started = time.perf_counter()
    received = receive(port, buffer)
    Path(os.environ["TIME_FILE"]).write_text(str(time.perf_counter() - started))
    print(received, zlib.crc32(buffer))


if __name__ == "__main__":
    {"serve": serve, "download": download}[sys.argv[1]](int(sys.argv[2]))
