"""The examples `memory`, `serial` and `solve` in cli/examples. The MCP server is real. The device and the model are scripted."""

import json
import os
import pty
import re
import threading

from guides import block, paste, reader
from lab import INSTALLED, Lab, check, in_parallel, same, wait_until
from teaching import attach_teacher

READ_ALL = '{"tool": "read_graph", "arguments": {}}'


def knows_server(member):
    return "memory" in member.run("mesh", "find", "--capability", "attached")


def plans_of_two_members_share_a_memory():
    with Lab() as lab:
        ana, ben, eve = (reader(lab, name) for name in ["ana", "ben", "eve"])
        package = "@modelcontextprotocol/server-memory"
        version = json.loads((INSTALLED / "node_modules" / package / "package.json").read_text())["version"]
        attach = block("plans.md", package)
        download = f"npx -y {package}@{version}"
        assert download in attach, f"the guide does not use {version}"
        attached = paste(ana, attach.replace(download, f"{INSTALLED}/node_modules/.bin/mcp-server-memory"))
        same(attached.stdout.splitlines()[-1], "It stores 12 kWh.")

        wait_until("Ben knows the server", lambda: knows_server(ben))
        facts = ["It stores 12 kWh.", "It is in an unheated shed."]
        same(paste(ben, block("plans.md", "member.plan")).stdout.splitlines(), facts)

        def remember(member, plan, fact):
            return member.attempt("plan", "run", f"cli/examples/memory/{plan}.plan", "--yes", "--arg", "topic=battery", "--arg", f"fact={fact}")

        wait_until("Eve knows the server", lambda: knows_server(eve))
        code, stdout, stderr = eve.attempt("run", "memory", "--text", READ_ALL)
        assert code != 0 and not stdout and "does not allow" in " ".join(stderr.split()), stderr

        # The facts outlive the server. Quotes in a fact cannot change the call, and simultaneous calls lose nothing.
        ana.stop()
        ana.start()
        wait_until("the server is back", lambda: all(member.run("run", "memory", "--text", READ_ALL) for member in [ana, ben]))
        calls = [(ana, "owner", "It is new."), (ben, "member", '"], "tool": "delete_entities')]
        for ended in in_parallel(lambda call: remember(*call), calls):
            assert ended[0] == 0, ended
        for member, plan, fact in calls:
            same(sorted(remember(member, plan, fact)[1].splitlines()), sorted(facts + [fact for _, _, fact in calls]))


class Dial:
    """A device on a pseudo-terminal. It leaves the command `stall` unanswered."""

    def __init__(self):
        self.device, self.port = pty.openpty()
        self.commands = []
        threading.Thread(target=self.serve, daemon=True).start()

    def send(self, line):
        os.write(self.device, f"{line}\r\n".encode())

    def serve(self):
        position = 0
        for line in open(self.device):
            self.commands.append(line.strip())
            if line.startswith("turn "):
                position += int(line.split()[1])
            if line != "stall\n":
                self.send(position)


def serial_device_is_an_agent():
    dial = Dial()
    with Lab() as lab:
        ana = reader(lab, "ana")
        commands = block("agents.md", "examples/serial").replace("/dev/ttyUSB0", os.ttyname(dial.port))
        same(paste(ana, commands).stdout.splitlines()[-1], "0")
        same(dial.commands, ["look"])

        attach_teacher(lab, ana)
        ana.run("plan", "examples", "control")
        same(ana.run("plan", "run", "control/control.plan", "--yes").strip(), "5")
        same([command for command in dial.commands if command != "look"], ["turn 2", "turn 2", "turn 1"])

        dial.commands.clear()
        for command, error in [("look\nturn 1", "one line"), ("stall", "did not reply"), ("turn 1", "not sent")]:
            code, stdout, stderr = ana.attempt("run", "dial", "--text", command)
            assert code != 0 and not stdout and error in " ".join(stderr.split()), stderr
        dial.send("a late reply")
        same(ana.run("run", "dial", "--text", "look"), "5\n")
        same(dial.commands, ["stall", "look"])

        # Detaching releases the port.
        ana.run("agent", "detach", "dial")
        same(paste(ana, commands).stdout.splitlines()[-1], "5")


def solve_splits_parts_to_the_given_depth():
    """The model splits `weather`, its part `cold` and its part `frost`, if it is asked to."""
    with Lab() as lab:
        ana = reader(lab, "ana")
        attach_teacher(lab, ana)
        plan = "cli/examples/plans/solve/solve.plan"
        for depth, labels in enumerate(["1 2 3", "1 2.1 2.2 2 3", "1 2.1.1 2.1.2 2.1 2.2 2 3"], 1):
            report = ana.run("plan", "run", plan, "--yes", "--arg", "question=Why?", "--arg", f"depth={depth}")
            same(re.findall(r"^\[(\S+)\] ", report, re.MULTILINE), labels.split())

        same(re.findall(r"Source: the findings (.*)", report), ['["2.1.1","2.1.2"]', '["2.1","2.2"]'])
        prompts = [json.loads(line) for line in (ana.home / "prompts.jsonl").read_text().splitlines()]
        (merge,) = (prompt for prompt in prompts if prompt.endswith("Question: cold"))
        assert "[2.1.1] What about the frost?" in merge and "[2.1.2] What about the ice?" in merge, merge


check(plans_of_two_members_share_a_memory, serial_device_is_an_agent, solve_splits_parts_to_the_given_depth)
