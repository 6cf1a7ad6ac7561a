"""Both ends of the tests of tunnels. The first argument names a function, and the others are its arguments."""

import contextlib
import fcntl
import hashlib
import os
import pty
import select
import socket
import struct
import sys
import termios
import threading
import time

NOBODY = 65534
WAIT_S = 60
# Shorter than the wait for this script, so that a failure shows the terminal.
TERMINAL_WAIT_S = 45


def serve(port):
    """Answers each connection, once that has ended, with this process's identity and the hash of its bytes."""
    identity = os.urandom(4).hex()

    def answer(connection):
        with connection, contextlib.suppress(OSError):
            connection.sendall(f"{identity} ".encode())
            digest = hashlib.sha256()
            while chunk := connection.recv(1 << 16):
                digest.update(chunk)
            connection.sendall(digest.hexdigest().encode())

    server = socket.create_server(("127.0.0.1", int(port)), backlog=256)
    print("listening", flush=True)
    while True:
        threading.Thread(target=answer, args=(server.accept()[0],), daemon=True).start()


def finish(connection, data):
    connection.sendall(data)
    connection.shutdown(socket.SHUT_WR)
    assert connection.makefile().read() == hashlib.sha256(data).hexdigest()


def browse(address):
    """At localhost, a browser gets a redirect and none of the job's bytes, although the job speaks first."""
    port = address.split(":")[1]
    connection = socket.create_connection(("127.0.0.1", port), WAIT_S)
    time.sleep(1)
    connection.sendall(f"GET /a?b HTTP/1.1\r\nHost: localhost:{port}\r\nSec-Fetch-Site: none\r\n\r\n".encode())
    answer = connection.makefile().read()
    assert answer.startswith("HTTP/1.1 307") and f"Location: http://{address}/a?b" in answer, answer


def greeted(address):
    host, _, port = address.rpartition(":")
    connection = socket.create_connection((host or "127.0.0.1", int(port)), WAIT_S)
    return connection, connection.recv(9, socket.MSG_WAITALL).decode()


def ask(address):
    connection, identity = greeted(address)
    finish(connection, os.urandom(4 << 20))
    print(identity)


def ask_as_nobody(address):
    import encodings.idna  # noqa: F401

    os.setuid(NOBODY)
    ask(address)


def hold(address, count, command):
    """Runs a command while `count` connections are open, and then uses them."""
    connections = [greeted(address)[0] for _ in range(int(count))]
    assert os.system(command) == 0
    for number, connection in enumerate(connections):
        finish(connection, str(number).encode())


def time_reset(address, command):
    """Prints the milliseconds from the end of a command to the reset of an open connection."""
    connection, _ = greeted(address)
    assert os.system(command + " >&2") == 0
    started = time.monotonic()
    try:
        sys.exit(f"the connection has {connection.recv(1)}")
    except ConnectionResetError:
        print(round((time.monotonic() - started) * 1000))


def use_terminal(*command):
    """Types into a shell as a person would."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp(command[0], command)

    def expect(words):
        seen = b""
        while words not in seen:
            assert select.select([terminal], [], [], TERMINAL_WAIT_S)[0], f"no {words} in {seen}"
            seen += os.read(terminal, 1 << 16)

    expect(b"$ ")
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 31, 97, 0, 0))
    os.write(terminal, b"until [ \"$(stty size)\" = '31 97' ]; do sleep 0.1; done; echo re$((1+1))sized\n")
    expect(b"re2sized")
    # Python handles a signal that arrives just before a sleep only after that sleep.
    program = b'import time; print(6 * 7, "waits", flush=True); [time.sleep(1) for _ in range(600)]'
    os.write(terminal, b"python3 -c '" + program + b"'\n")
    expect(b"42 waits")
    os.write(terminal, b"\x03")
    expect(b"KeyboardInterrupt")
    os.write(terminal, b"exit 7\n")
    with contextlib.suppress(OSError):
        while os.read(terminal, 1 << 16):
            pass
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7


def ring():
    """Passes data to the next rank, and checks what a real network would show."""
    rank, count = int(os.environ["MESH30K_RANK"]), int(os.environ["MESH30K_NODES"])
    following, previous = f"node{(rank + 1) % count}", f"node{(rank - 1) % count}"
    assert socket.gethostname() == f"node{rank}"
    for address, errors in [((following, 9), ConnectionRefusedError), (("192.0.2.1", 80), OSError)]:
        with contextlib.suppress(errors):
            sys.exit(f"reached {socket.create_connection(address, WAIT_S)}")

    server = socket.create_server(("", 5000))
    while True:
        with contextlib.suppress(ConnectionRefusedError):
            outgoing = socket.create_connection((following, 5000), WAIT_S)
            break
    incoming, (source, _) = server.accept()
    assert source == socket.gethostbyname(previous)
    assert outgoing.getsockname()[0] == socket.gethostbyname(f"node{rank}")
    sender = threading.Thread(target=lambda: (outgoing.sendall(bytes([rank]) * (2 << 20)), outgoing.close()))
    sender.start()
    data = incoming.makefile("rb").read()
    sender.join()
    assert data == data[:1] * (2 << 20)
    print(f"{rank}<{data[0]}")


globals()[sys.argv[1]](*sys.argv[2:])
