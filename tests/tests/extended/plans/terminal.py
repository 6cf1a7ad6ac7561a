"""Uses `mesh30k plan run` on a pseudo-terminal, as the guide's reader does."""

import os
import pty
import subprocess
from pathlib import Path


class Terminal:
    def __init__(self, *arguments):
        self.seen = b""
        self.pid, self.fd = pty.fork()
        if self.pid == 0:
            os.execvp("mesh30k", ["mesh30k", "plan", *arguments])

    def read(self):
        try:
            data = os.read(self.fd, 4096)
        except OSError:
            data = b""
        self.seen += data
        return data

    def expect(self, words, typed=""):
        while words.encode() not in self.seen:
            assert self.read(), f"no {words!r} in {self.seen.decode()}"
        assert b"\x1b[2J" not in self.seen, self.seen
        self.seen = self.seen.split(words.encode(), 1)[1]
        os.write(self.fd, typed.encode())

    def code(self):
        while self.read():
            pass
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


os.mkdir("asked")
os.chdir("asked")
Path("hostile.txt").write_text("\x1b[2J\nEffects")
Path("asked.plan").write_text("""
name = human.ask(question="Your name?", show=file("hostile.txt"));
ok = human.confirm(question="Greet ${name}?");
sure = human.confirm(question="Sure?", when=ok);
file.write(from="Hello ${name}", path="hello.txt", when=sure);
""")

declined = Terminal("run", "asked.plan")
declined.expect("Approve and run this plan? [y/N]", "\n")
assert declined.code() == 4

interrupted = Terminal("run", "asked.plan")
interrupted.expect("[y/N]", "y\n")
interrupted.expect("  | Effects")
interrupted.expect("answer> ", "Ana\n")
interrupted.expect("Greet Ana?")
interrupted.expect("yes/no> ", "\x03")
interrupted.expect("The run continues.")
assert interrupted.code() == 130

watching = Terminal("wait")
watching.expect("yes/no> ")
subprocess.run(["mesh30k", "plan", "answer", "asked.plan", "yes"], check=True)
watching.expect("Sure?")
watching.expect("yes/no> ", "maybe\n")
watching.expect("yes/no> ", "y\n")
watching.expect("wrote hello.txt")
assert watching.code() == 0 and Path("hello.txt").read_text() == "Hello Ana"
