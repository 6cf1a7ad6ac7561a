"""Compares real models under llama.cpp with councils of them, on arithmetic problems from reasoning-gym.

One member serves the models, and a second one runs `mesh30k model check`. It needs .tools/clients.sh.
"""

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

REASONING_GYM = "reasoning-gym==0.1.25"
# Sums of two or three numbers with up to three digits, which small models get only partly right.
GENERATOR = """
import json, sys, reasoning_gym
for item in reasoning_gym.create_dataset("chain_sum", size=int(sys.argv[1]), seed=1, min_terms=2, max_terms=3, min_digits=1, max_digits=3):
    print(json.dumps({"question": item["question"], "answer": item["answer"]}))
"""

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", required=True, type=Path, help="the mesh30k binary")
parser.add_argument("--model", required=True, type=Path, action="append", help="a GGUF file; repeat it, the strongest last")
parser.add_argument("--questions", type=int, default=100)
parser.add_argument("--max-tokens", type=int, default=64)
options = parser.parse_args()

os.environ["MESH30K"] = str(options.program)
# `mesh30k-bench` puts the module beside this script.
sys.path.append(str(Path(__file__).parent / "../../../tests/tests/extended/serving"))
from lab import Lab

with Lab() as lab:
    packages = lab.folder / "packages"
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--no-warn-conflicts", "--target", packages, REASONING_GYM], check=True)
    host = lab.add("ana", LLAMA_ARG_THREADS=str(os.cpu_count()))
    user = lab.add("ben")
    with (user.home / "sums.jsonl").open("w") as file:
        subprocess.run([sys.executable, "-W", "ignore", "-c", GENERATOR, str(options.questions)], cwd=packages, stdout=file, check=True)
    names = [model.stem for model in options.model]
    for model in options.model:
        host.run("model", "add", model.resolve(), "--name", model.stem)
    host.run("model", "serve")
    user.wait_for(*names)
    # The default council, samples of the second best before the best, and samples of the second best alone.
    councils = ["council#sums", *(f"council:{','.join(names[-2:][:count])}" for count in (2, 1))]
    models = [f"--model={name}" for name in names + councils]
    begun = time.monotonic()
    with user.spawn("model", "check", "sums.jsonl", "--max-tokens", options.max_tokens, *models) as command:
        code = command.wait()
    print(f"The check took {time.monotonic() - begun:.0f} s.")
    sys.exit(code)
