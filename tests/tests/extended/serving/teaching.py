"""The example `teach`, with tiny models and with stand-ins for the teacher and the trainer. testnet/bench/src/teach.py really trains."""

import json
import re
import subprocess
import sys
from pathlib import Path

import tiny_models
from lab import PROGRAM, REQUEST_TIMEOUT_S, Client, Lab, check, same


def script(member, timeout_s, variables, **streams):
    """Runs the member's copy of teach.sh, and approves its plan."""
    programs = member.home / "bin"
    if not programs.exists():
        programs.mkdir()
        (programs / "mesh30k").symlink_to(PROGRAM)
    variables = member.variables | {"PATH": f"{programs}:{member.variables['PATH']}"} | variables
    command = ["sh", "teach/teach.sh", "--yes"]
    return subprocess.run(command, env=variables, cwd=member.home, text=True, stdin=subprocess.DEVNULL, timeout=timeout_s, **streams)


def attach_teacher(lab, member):
    def start(process):
        lab.enter_context(process)
        lab.callback(process.kill)
        return process

    model = Path(__file__).resolve().parent.parent / "plans/guide_model.py"
    server = start(subprocess.Popen([sys.executable, model], cwd=member.home, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
    start(member.spawn("agent", "attach", "--model", "stand-in", "--server", server.stdout.readline().split()[0], "--no-trial"))
    member.wait_for("stand-in")


def use_stand_ins(folder):
    """The student always says A. The trainer returns a model that always says B, and the training set that it has got."""
    (folder / "student").mkdir()
    (folder / "student/config.json").write_text("{}")
    tiny_models.chat(folder / "student.gguf", "A")
    tiny_models.chat(folder / "student/result.gguf", "B")
    (folder / "train.py").write_text("test -s student.gguf && cp training.jsonl out && cp student/result.gguf out/model.gguf")
    plan = (folder / "teach.plan").read_text()
    for old, new in [('model="council"', 'model="stand-in"'), ('command="python"', 'command="sh"'), ("(conda|memory)=.*", "")]:
        plan, count = re.subn(old, new, plan)
        assert count, f"the plan has no {old}"
    (folder / "teach.plan").write_text(plan)


def result_is_compared_on_questions_that_the_trainer_has_not_seen():
    with Lab() as lab:
        member = lab.add("ada")
        attach_teacher(lab, member)
        member.run("plan", "examples", "teach")
        folder = member.home / "teach"
        use_stand_ins(folder)
        member.run("model", "add", folder / "student.gguf", "--name", "student")
        member.run("model", "serve")
        member.wait_for("student")

        def teach(questions):
            (folder / "questions.jsonl").write_text("\n".join(map(json.dumps, questions)))
            return script(member, REQUEST_TIMEOUT_S, {"MAX_TOKENS": "1"}, capture_output=True)

        def read(name):
            return [json.loads(line) for line in (folder / name).read_text().splitlines()]

        answered = [{"question": f'Who has "key" {number}?', "answer": "B"} for number in range(1, 51)]
        for questions, error in [(answered[:4], "fewer than 5"), ([*answered, {"answer": "B"}], "line 51 ")]:
            ended = teach(questions)
            assert ended.returncode == 1 and error in ended.stderr, ended

        repeated = {"id": "again", **answered[4]}
        unanswered = [{"question": 'What is "answer": 1?'}, {"question": "Why?", "answer": None}]
        ended = teach([*answered, repeated, *unanswered])
        assert ended.returncode == 0, ended
        held_out = answered[4::5]
        taught = [{"question": it["question"], "answer": f"An answer to: {it['question']}"} for it in unanswered]
        same(read("held-out.jsonl"), held_out)
        same(read("tuned/training.jsonl"), [it for it in answered if it not in held_out] + taught)
        scores = re.findall(r"^ *(\S+) +(\d+) of 10 ", ended.stdout, re.MULTILINE)
        same(scores, [("student", "0"), ("student", "0"), ("student-tuned", "10")])
        assert "student is significantly worse than student-tuned" in " ".join(ended.stdout.split()), ended

        # A further round repeats the kind that the result gets wrong. Its own result is worse, and is rejected.
        doors = [{"question": f"Who has door {number}?", "answer": "C", "kind": "doors"} for number in range(4)]
        tiny_models.chat(folder / "student/result.gguf", "D")
        ended = teach([*answered, *doors])
        assert ended.returncode == 1 and "significantly worse" in " ".join(ended.stderr.split()), ended
        trained = read("tuned/training.jsonl")
        same([trained.count(it) for it in [answered[0], answered[4], *doors]], [1, 0, 4, 4, 4, 4])
        same(Client(member, "app").chat("student-tuned").text(), "BBBB")


if __name__ == "__main__":
    check(result_is_compared_on_questions_that_the_trainer_has_not_seen)
