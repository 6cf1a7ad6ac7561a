"""Purposes, clean power and carbon records of model calls, with stand-in servers on a clean and a dirty grid."""

import json
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import Client, Lab, check, eventually, in_parallel, same, wait_until

STAND_IN = Path(__file__).resolve().parents[3] / "src/stand_in.py"
# The energy of a token for each model. The servers state 1 and 70 billion parameters.
TOKEN_MJ = {"small": 50, "large": 3_500}


def serve(member, model, billions, tokens_per_s):
    options = ["--model", model, "--slots", 1, "--rate", tokens_per_s, "--parameters", billions * 10**9]
    server = lab.enter_context(subprocess.Popen([sys.executable, STAND_IN, *map(str, options)], stdout=subprocess.PIPE, text=True))
    lab.callback(server.kill)
    member.attach(lab, server.stdout.readline().split()[0], model)


def request(model, prompt, options):
    return {"model": model, "messages": [{"role": "user", "content": prompt}], "mesh30k": options}


def ask(client, model, prompt="hi", **options):
    return client.post("chat/completions", **request(model, prompt, options))


def bill(*arguments, **options):
    return ask(*arguments, **options).ok()["mesh30k"]


def servers(model):
    return [row for row in json.loads(user.get("/v1/model-servers?all=true")) if row["model"]["id"] == model]


def recorded(purpose, figure):
    rows = json.loads(user.run("market", "carbon", "report", "--json"))["uses"]
    return sum(row[figure] for row in rows if row["purpose"] == purpose)


def tokens(usage):
    return usage["prompt_tokens"] + usage["completion_tokens"]


def green_takes_the_clean_grid_until_it_is_saturated():
    green = Client(user, "green", "--prefer", "green", "--purpose", "luxury")
    light = Counter(bill(green, "small", f"question {number}")["host"] for number in range(20))
    assert light[clean_node] >= 18, light
    heavy = Counter(in_parallel(lambda number: bill(green, "small", f"{number} #tokens=60")["host"], range(6)))
    same(len(heavy), 2)
    assert bill(green, "small", prefer="fast")["host"] != clean_node


def bills_equal_the_ledger():
    school = Client(user, "school", "--purpose", "education")
    assert ask(school, "small", purpose="disaster-response").is_refused(403)
    calls = [("small@ana", "small"), ("small@ben", "small"), ("large", "large")] * 2
    bills = [bill(school, address) for address, _ in calls]
    # Another purpose on the same server must get its own record.
    other = bill(school, "large", purpose="proof-of-work")
    energy_mj = sum(tokens(it["usage"]) * TOKEN_MJ[model] for it, (_, model) in zip(bills, calls))
    eventually("the ledger has the calls", lambda: recorded("education", "energy_mj"), energy_mj)
    # Each bill is rounded up.
    assert 0 <= sum(it["carbon_ug"] for it in bills) - recorded("education", "carbon_ug") < len(bills), bills
    eventually("the ledger has the other purpose", lambda: recorded("proof-of-work", "carbon_ug"), other["carbon_ug"])
    same(json.loads(user.run("task", "list", "--json"))[0]["bill"]["carbon_ug"], other["carbon_ug"])


def urgent_purpose_overtakes_the_queue():
    app = Client(user, "app")

    def wait_for_queue(length):
        eventually("the requests wait", lambda: servers("large")[0]["queued"], length)

    with ThreadPoolExecutor(2) as pool:
        # This answer holds the only slot until its connection is closed.
        with app.open("chat/completions", request("large", "#stall=1", {"purpose": "luxury"}) | {"stream": True}):
            ordinary = pool.submit(ask, app, "large", "#tokens=40", purpose="luxury")
            wait_for_queue(2)
            urgent = pool.submit(ask, app, "large", purpose="disaster-response")
            wait_for_queue(3)
        answers = [urgent.result(), ordinary.result()]
    assert all(answer.ok() for answer in answers) and answers[0].ended < answers[1].ended, answers


with Lab() as lab:
    user = lab.add("ana", region="BD")
    clean = lab.add("ben", region="KE")
    # With equal speeds, routing by speed could choose the clean server by chance.
    serve(user, "small", 1, 1_000)
    serve(clean, "small", 1, 100)
    serve(clean, "large", 70, 100)
    user.run("agent", "pool", "small@ana,ben")
    wait_until("all servers are known", lambda: (len(servers("small")), len(servers("large"))) == (2, 1))
    clean_node = servers("large")[0]["host"]
    check(
        green_takes_the_clean_grid_until_it_is_saturated,
        bills_equal_the_ledger,
        urgent_purpose_overtakes_the_queue,
    )
