"""Runs the commands of a guide as a member of a lab."""

import subprocess
from pathlib import Path

from lab import INSTALLED, PROGRAM

REPOSITORY = Path(__file__).resolve().parents[4]
# Jobs get only idle CPU time.
COMMANDS_TIMEOUT_S = 400


def block(guide, words):
    """Returns the first code block of a guide that contains `words`."""
    blocks = (REPOSITORY / "docs/guides" / guide).read_text().split("```")[1::2]
    return next(text for text in blocks if words in text).split("\n", 1)[1]


def reader(lab, name, programs=INSTALLED / "python/bin"):
    """Starts a member whose home looks like a clone of the repository."""
    member = lab.add(name, programs=f"{lab.folder}/{name}/bin:{programs}")
    (member.home / "bin").mkdir()
    (member.home / "bin/mesh30k").symlink_to(PROGRAM)
    (member.home / "cli").symlink_to(REPOSITORY / "cli")
    return member


def paste(member, commands, code=0):
    """Runs shell commands in a member's home, and checks their exit code."""
    streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
    ended = subprocess.run(["sh", "-ec", commands], env=member.variables, cwd=member.home, timeout=COMMANDS_TIMEOUT_S, **streams)
    assert ended.returncode == code, ended
    return ended
