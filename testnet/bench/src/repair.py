"""Runs the example plan `repair` on the first problems of HumanEval, with a real model under llama.cpp.

One member serves the model, and a second one runs the plan. Both run the tests as confined native jobs. It needs
.tools/clients.sh. A repair sees the test that has failed, so the result at the end is not comparable with published scores.
"""

import argparse
import gzip
import json
import os
import subprocess
import sys
import time
import zipfile
from pathlib import Path

HUMAN_EVAL = "human-eval==1.0.3"
PROBLEM_MAX_S = 1_800

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", required=True, type=Path, help="the mesh30k binary")
parser.add_argument("--model", required=True, type=Path, help="a GGUF file")
parser.add_argument("--problems", type=int, default=20)
parser.add_argument("--drafts", type=int, default=3, help="programs for each problem")
parser.add_argument("--repairs", type=int, default=2, help="rounds of repair for each program that fails")
parser.add_argument("--max-tokens", type=int, default=400, help="of each reply")
parser.add_argument("--threads", type=int, default=os.cpu_count(), help="of llama.cpp")
options = parser.parse_args()

os.environ["MESH30K"] = str(options.program)
# `mesh30k-bench` puts the module beside this script.
sys.path.append(str(Path(__file__).parent / "../../../tests/tests/extended/serving"))
from lab import Lab


def problems(folder):
    """Downloads the package, and returns the problems that it contains."""
    subprocess.run([sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", folder, HUMAN_EVAL], check=True)
    with zipfile.ZipFile(next(folder.glob("human_eval-*.whl"))) as wheel:
        lines = gzip.decompress(wheel.read("human_eval/data/HumanEval.jsonl.gz")).splitlines()
    return [json.loads(line) for line in lines[: options.problems]]


def solve(user, problem):
    """Runs the approved plan, and returns its step `score`."""
    tests = f"{problem['test']}\ncheck({problem['entry_point']})\n"
    arguments = {"problem": problem["prompt"], "tests": tests, "drafts": options.drafts, "repairs": options.repairs}
    command = ["plan", "run", "repair/repair.plan", *(f"--arg={name}={value}" for name, value in arguments.items())]
    with user.spawn(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as run:
        try:
            said, _ = run.communicate(timeout=PROBLEM_MAX_S)
        finally:
            run.kill()
    assert run.returncode == 0, f"the run for {problem['task_id']} has failed: {said}"
    return json.loads(user.run("plan", "result", "repair", "score"))


def main():
    with Lab() as lab:
        chosen = problems(lab.folder)
        host = lab.add("ana", MESH30K_NATIVE_ALLOW="all", LLAMA_ARG_THREADS=str(options.threads))
        user = lab.add("ben")
        host.run("model", "add", options.model.resolve(), "--name", "coder")
        host.run("model", "serve")
        user.wait_for("coder")
        user.run("plan", "examples", "repair")
        plan = user.home / "repair/repair.plan"
        source = plan.read_text()
        assert "max_tokens=400" in source, "the example has changed"
        plan.write_text(source.replace("max_tokens=400", f"max_tokens={options.max_tokens}"))
        # One approval covers all problems.
        user.run("plan", "approve", plan, "--yes")
        scores = []
        begun = time.monotonic()
        for problem in chosen:
            score = solve(user, problem)
            scores.append(score)
            passed = f"{score['at_first']} of {options.drafts} drafts pass at first, {score['at_end']} at the end"
            print(f"{problem['task_id']:14}{passed} ({time.monotonic() - begun:.0f} s)", flush=True)
    print(f"\n{options.model.stem}: {options.drafts} drafts, {options.repairs} repairs, {options.max_tokens} tokens")
    for moment, key in (("at first", "at_first"), ("at the end", "at_end")):
        solved = sum(score[key] > 0 for score in scores)
        drafts = sum(score[key] for score in scores)
        print(f"{moment:11}{solved} of {len(scores)} problems, and {drafts} of {len(scores) * options.drafts} drafts, pass")


main()
