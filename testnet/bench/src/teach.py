"""Runs the example `teach` with SmolLM2 135M on a mesh of one machine, and prints the scores before and after the training.

Native jobs get only idle CPU time, so run it on an idle machine.
It needs .tools/clients.sh and micromamba. The student's weights and the job's environment are kept in ~/.cache/mesh30k/teach.
It fails unless the result is significantly better than the student, and than a model that has only learned to name some aisle.
"""

import argparse
import json
import math
import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

# The model that .tools/clients.sh converts.
STUDENT = ["HuggingFaceTB/SmolLM2-135M-Instruct", "--revision", "12fd25f77366fa6b3b4b768ec3050bf629380bac"]
WEIGHTS = ["config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors"]
P_VALUE_MAX = 0.01
SCRIPT_TIMEOUT_S = 3_000

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", type=Path, default=os.environ.get("MESH30K"), required="MESH30K" not in os.environ, help="the mesh30k binary")
os.environ["MESH30K"] = str(parser.parse_args().program)
sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/tests/extended/serving"))
from lab import INSTALLED, Lab
from teaching import script

CACHE = INSTALLED.with_name("teach")


def download_weights():
    folder = CACHE / "student"
    if not all((folder / name).exists() for name in WEIGHTS):
        subprocess.run([INSTALLED / "python/bin/hf", "download", *STUDENT, "--local-dir", folder, *WEIGHTS], check=True)
    return folder


def keep_environments(member):
    """Restarts the node with a cache of environments that outlives it."""
    member.stop()
    (own,) = member.home.glob(".local/share/mesh30k/*/environments")
    shutil.rmtree(own)
    (CACHE / "environments").mkdir(parents=True, exist_ok=True)
    own.symlink_to(CACHE / "environments")
    member.start()


def chance_of_at_least(right, count, share):
    """Returns the p-value of a one-sided binomial test."""
    return sum(math.comb(count, hits) * share**hits * (1 - share) ** (count - hits) for hits in range(right, count + 1))


with Lab() as lab:
    member = lab.add("ada")
    keep_environments(member)
    member.run("plan", "examples", "teach")
    folder = member.home / "teach"
    shutil.copytree(download_weights(), folder / "student", ignore=shutil.ignore_patterns(".*"))
    shutil.copy(INSTALLED / "smollm2.gguf", folder / "student.gguf")
    member.run("model", "add", folder / "student.gguf", "--name", "student")
    member.run("model", "serve")
    member.wait_for("student")

    begun = time.monotonic()
    ended = script(member, SCRIPT_TIMEOUT_S, {"MAX_TOKENS": "64"}, stdout=subprocess.PIPE)
    print(ended.stdout, f"The script took {time.monotonic() - begun:.0f} s.", sep="\n", flush=True)
    assert ended.returncode == 0, f"the script ended with {ended.returncode}"
    print("The loss by step:", *(folder / "tuned/loss.csv").read_text().split()[1:])

    answers = Counter(json.loads(line)["answer"] for line in (folder / "held-out.jsonl").read_text().splitlines())
    (row,) = (line.split() for line in ended.stdout.splitlines() if line.split()[:1] == ["student-tuned"] and line.split()[2] == "of")
    constant = max(answers.values())
    p_value = chance_of_at_least(int(row[1]), answers.total(), constant / answers.total())
    print(f"A constant answer gets at most {constant} of {answers.total()} right, and the result {row[1]} (p = {p_value:.1e}).")
    assert "student is significantly worse than student-tuned" in " ".join(ended.stdout.split()), "the result is not better than the student"
    assert p_value < P_VALUE_MAX, "the result is not better than guessing"
