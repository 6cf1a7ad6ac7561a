"""`model check` with two servers of one model. ana is the operator, and ben and cyd each serve the model."""

import json

from lab import Lab, check, eventually, in_parallel, same, wait_until
from replay import Replay, Script

QUESTIONS = 20
CALLS = 100
RIGHT = Script("Answer: 7")
WRONG = Script("Answer: 8")


def write(member, name, lines):
    (member.home / name).write_text("".join(json.dumps(line) + "\n" for line in lines))


def json_lines(text):
    return [json.loads(line) for line in text.splitlines()]


def scores(member, name):
    """Returns the numbers of right answers that a member knows for a set."""
    rows = json.loads(member.get("/v1/model-scores"))
    return sorted(row["score"]["marks"].count("1") for row in rows if row["score"]["set"] == name)


def quarantines():
    rows = json.loads(ana.get("/v1/conflicts"))["conflicts"]
    return [f"{row['sector']}:{row['case']['number']}" for row in rows]


def answers(member):
    write(member, "calls.jsonl", [f"Call {number}" for number in range(CALLS)])
    return {row["answer"] for row in json_lines(member.run("ask", "--model", "twin", "--input", "calls.jsonl"))}


def failed_grader_loses_no_reply():
    write(ben, "graded.jsonl", [{"id": "a", "question": "Seven?", "answer": ["VII", 7]}, {"question": "Eight?", "answer": 8}])
    command = ["model", "check", "graded.jsonl", "--model", "twin@ben", "--replies", "replies.jsonl", "--grader-command"]
    sound.follow(RIGHT)
    code, _, stderr = ben.attempt(*command, "echo no module >&2; exit 1")
    assert code == 1 and "no module" in stderr and not scores(ben, "graded"), stderr

    ben.run(*command, "sed 's/.*Eight.*/true/; s/.*Seven.*/false/'")
    same(len(sound.requests), 2)
    rows = json_lines((ben.home / "replies.jsonl").read_text())
    found = [[row[key] for key in ("line", "id", "answer", "reply", "is_right", "basis")] for row in rows]
    same(found, [[1, "a", ["VII", "7"], RIGHT.text, False, "grader"], [2, None, ["8"], RIGHT.text, True, "grader"]])

    # A finished check asks afresh, and a saved set keeps its grader.
    (row,) = json.loads(ben.run("model", "check", "graded", "--model", "twin@ben", "--json"))
    same((row["score"]["marks"], len(sound.requests)), ("01", 4))
    code, _, stderr = ben.attempt("model", "check", "graded", "--share")
    assert code != 0 and "only an operator" in stderr, stderr


def wrong_server_is_quarantined_without_a_command_and_returns_when_it_passes():
    write(ana, "lab.jsonl", [{"question": f"How many are in box {number}?", "answer": 7} for number in range(QUESTIONS)])
    sound.follow(RIGHT)
    faulty.follow(RIGHT)
    ana.run("model", "check", "lab.jsonl", "--share", "--every", "2s")

    faulty.follow(WRONG)
    (conflict,) = wait_until("the server is quarantined", quarantines)
    assert "questions 1, 2, 3" in ben.run("mesh", "conflict", "show", conflict)
    for member in lab.members:
        eventually(f"{member.name} has the scores", lambda: scores(member, "lab"), [0, QUESTIONS])
    same(in_parallel(answers, lab.members), [{RIGHT.text}] * len(lab.members))

    faulty.follow(RIGHT)
    eventually("the server is released", quarantines, [])
    wait_until("it answers again", lambda: ben.attempt("ask", "--model", "twin@cyd", "Back?")[0] == 0)
    ana.run("model", "check", "lab", "--stop")
    eventually("the scores are withdrawn", lambda: scores(ben, "lab"), [])


def outvoted_server_is_checked_early_or_else_logged():
    servers = {name: Replay(name, billions) for name, billions in [("small", 1), ("odd", 1), ("stray", 1), ("large", 8)]}
    for name, server in servers.items():
        server.follow(RIGHT)
        ben.attach(lab, server.url, name, "--slots", 4)
    ana.wait_for(*servers)
    write(ana, "odd.jsonl", [{"question": f"How many are in box {number}?", "answer": 7} for number in range(QUESTIONS)])
    ana.run("model", "check", "odd.jsonl", "--model", "odd", "--every", "1d")
    same(scores(ana, "odd"), [QUESTIONS])

    write(ana, "votes.jsonl", [f"Vote {number}" for number in range(10)])
    for name in ("odd", "stray"):
        servers[name].follow(WRONG)
        ana.run("ask", "--model", f"council:small,{name},large", "--input", "votes.jsonl")
    eventually("the check has run a day early", lambda: scores(ana, "odd"), [0])

    def outvoted():
        rows = json.loads(ben.get("/v1/conflicts?all=true"))["conflicts"]
        observations = [row["case"]["conflict"]["observation"] for row in rows]
        return [observation["outvoted"] for observation in observations if "outvoted" in observation]

    eventually("only the server without a check is logged", outvoted, [{"lost": 10, "votes": 10}])
    same(quarantines(), [])


with Lab() as lab:
    ana, ben, cyd = (lab.add(name) for name in ("ana", "ben", "cyd"))
    sound, faulty = Replay("twin", 8), Replay("twin", 8)
    ben.attach(lab, sound.url, "twin", "--slots", 4)
    cyd.attach(lab, faulty.url, "twin", "--slots", 4)
    ana.run("agent", "pool", "twin@ben,cyd")
    for member in lab.members:
        eventually(f"{member.name} knows both servers", lambda: len(member.offers("twin")), 2)
    check(
        failed_grader_loses_no_reply,
        wrong_server_is_quarantined_without_a_command_and_returns_when_it_passes,
        outvoted_server_is_checked_early_or_else_logged,
    )
