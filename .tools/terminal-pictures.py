#!/usr/bin/env python3
"""Takes the documentation's screenshots of `status`, `status --watch` and `doctor` by running them in tmux against a local mesh.

    .tools/terminal-pictures.py target/debug/mesh30k    # starts a small mesh, freezes it, breaks it

Each screenshot follows the browser's light or dark theme.
"""
import atexit
import html
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

FIGURES = Path(__file__).resolve().parent.parent / "docs/figures"
TMUX = ["tmux", "-u", "-f", "/dev/null", "-L", f"mesh30k-pictures-{os.getpid()}"]
COLUMNS, CELL, ROW, MARGIN = 80, 9, 19, 16
EIGHTHS = "▁▂▃▄▅▆▇█"
STYLE = """svg{font:15px "DejaVu Sans Mono",Menlo,Consolas,monospace;fill:#1f2328}.paper{fill:#f6f8fa}.bold{font-weight:700}.dim{opacity:.65}
.c1{fill:#cf222e}.c2{fill:#1a7f37}.c3{fill:#9a6700}.c6{fill:#0969a2}
@media(prefers-color-scheme:dark){svg{fill:#e6edf3}.paper{fill:#161b22}.c1{fill:#ff7b72}.c2{fill:#3fb950}.c3{fill:#d29922}.c6{fill:#56c4e8}}"""


def run(*words, check=True):
    return subprocess.run(words, check=check, stdout=subprocess.PIPE, text=True).stdout


def until(what, look):
    for _ in range(1200):
        if found := look():
            return found
        time.sleep(0.2)
    sys.exit(f"timed out waiting for {what}")


def restyled(style, codes):
    """Returns the CSS classes that apply after an escape sequence."""
    for code in re.sub(r"38;5;(\d)", r"3\1", codes).split(";"):
        if code in ("", "0"):
            style = {}
        elif code in ("1", "2", "22"):
            style = {**style, "weight": {"1": "bold", "2": "dim", "22": ""}[code]}
        elif re.fullmatch(r"3\d", code):
            style = {**style, "colour": f"c{code[1]}"}
    return style


def shape(text, column, row, style):
    x, y, width = MARGIN + column * CELL, MARGIN + (row + 1) * ROW, len(text) * CELL
    place = f'class="{" ".join(style.values())}" x="{x}"'
    if text[0] in EIGHTHS:  # fonts leave gaps between blocks
        height = ROW * (EIGHTHS.index(text[0]) + 1) / 8
        return f'<rect {place} y="{y - height}" width="{width}" height="{height}" shape-rendering="crispEdges"/>'
    return f'<text {place} y="{y - 5}" textLength="{width}">{html.escape(text)}</text>'


def svg(screen):
    shapes, style, rows = [], {}, 0
    for row, line in enumerate(screen.split("\n")):
        column = 0
        for codes, gap, text in re.findall(rf"\x1b\[([\d;]*)m|( +)|([{EIGHTHS}]+|[^\x1b ]+(?: [^\x1b {EIGHTHS}]+)*)", line):
            if text:
                shapes.append(shape(text, column, row, style))
                rows = row + 1
            elif not gap:
                style = restyled(style, codes)
            column += len(gap + text)
    width, height = COLUMNS * CELL + 2 * MARGIN, rows * ROW + 2 * MARGIN
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    return "\n".join([head, f"<style>{STYLE}</style>", '<rect class="paper" width="100%" height="100%" rx="8"/>', *shapes, "</svg>\n"])


def picture(name, command, settle_s=4):
    is_top = command.startswith("status --watch")
    script = f"echo '$ mesh30k {command}'; '{PROGRAM}' {command}; tmux wait-for -S {name}; sleep 600"
    run(*TMUX, "new", "-d", "-s", name, "-x", str(COLUMNS), "-y", "24" if is_top else "90", script)
    if is_top:
        time.sleep(settle_s)  # a node learns of other sectors one by one
    else:
        run(*TMUX, "wait-for", name)
    (FIGURES / f"{name}.svg").write_text(svg(run(*TMUX, "capture-pane", "-p", "-e", "-t", name)))


def scene(name):
    picture(f"status-{name}", "status")
    picture(f"top-{name}", "status --watch")


def alerts():
    return {trouble["kind"] for trouble in json.loads(run(PROGRAM, "status", "--json"))["alerts"]}


def newcomer(join):
    api = "127.0.0.1:17499"
    node = subprocess.Popen([PROGRAM, *join, "--api-listen", api], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    atexit.register(node.kill)
    until("a node that starts", lambda: '"wait"' in run(PROGRAM, "status", "--json", "--api", api, check=False))
    picture("status-starting", f"status --api {api}")
    picture("top-starting", f"status --watch --api {api}", settle_s=1.5)


def healthy_mesh() -> None:
    """Uses a new private mesh. Right after the demo, `status` still counts frozen agents, and soon it reports a missed SLO."""
    local = ["--set", "p2p.port_mapping=false", "--set", "p2p.lan_discovery=false"]
    run(PROGRAM, "init", "lab", "--background", "--name", "ana", "--region", "DE", "--native-jobs", "all", *local)
    try:
        until("a healthy mesh", lambda: "full service" in run(PROGRAM, "status"))
        picture("status-well", "status")
    finally:
        run(PROGRAM, "node", "stop")


def scenes(home, mesh):
    log = home / "log"
    until("the mesh", lambda: "Ctrl-C" in log.read_text())
    run(PROGRAM, "event", "cascade")
    picture("top-well", "status --watch")
    run(PROGRAM, "freeze", "--scope", "sector:1", "--reason", "drill", "--duration", "10m")
    until("heartbeats that report the freeze", lambda: "300 frozen" in run(PROGRAM, "status"))
    scene("frozen")
    run(PROGRAM, "thaw", "--scope", "sector:1", "--reason", "over")
    newcomer(re.search(r"mesh30k (join\s+\S+\s+--dir\s+\S+)", log.read_text())[1].split())
    # Use SIGSTOP, because a killed node would be restarted. Stopping two of four validators halts the ledger.
    nodes = [int(pid) for pid in run("pgrep", "-P", str(mesh.pid)).split()]
    try:
        os.kill(nodes[3], signal.SIGSTOP)
        until("the loss of a host", lambda: "down" in alerts())
        run(PROGRAM, "event", "cascade", check=False)
        picture("why-late", "doctor late")
        os.kill(nodes[2], signal.SIGSTOP)
        until("the standstill", lambda: "behind" in alerts())
        scene("broken")
    finally:
        for node in nodes[2:4]:
            os.kill(node, signal.SIGCONT)


def main():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home, open(f"{home}/log", "w") as log:
        os.environ["XDG_DATA_HOME"] = home
        healthy_mesh()
        mesh = subprocess.Popen([PROGRAM, "testnet", "up"], stdout=log)
        try:
            scenes(Path(home), mesh)
        finally:
            mesh.send_signal(signal.SIGINT)
            mesh.wait()


PROGRAM = os.path.abspath(sys.argv[1]) if len(sys.argv) > 1 else sys.exit(__doc__)
os.environ.pop("NO_COLOR", None)
try:
    main()
finally:
    run(*TMUX, "kill-server", check=False)
