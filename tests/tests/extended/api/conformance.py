"""Checks a node against its OpenAPI description. Run `conformance.py URL EXAMPLES SEED` in the directory where things.sh ran."""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import jsonschema_rs
import requests
import schemathesis

URL, EXAMPLES, SEED = sys.argv[1:]
TIMEOUT_S = 60
# things.sh creates none of these objects, so schemathesis tests only their error responses.
NOT_MADE = {"/v1/conflicts/{id}", "/v1/calls/{id}", "/v1/canaries/{id}"}
NAMES = {"1", "61", "latest", "global", "made", "refused", "tiny", *re.findall(r"ftns1\w+|[0-9a-f]{32,64}", Path("things.stdout").read_text())}
ACCOUNT = min(name for name in NAMES if name.startswith("ftns1"))
QUERIES = {
    "/v1/tasks/{id}/parts/{part}/file": {"path": "state"},
    "/v1/tasks/{id}/parts/{part}/log": {"stream": "stdout"},
    "/v1/conflicts/log": {"sector": 0},
    "/v1/harness/releases": {"event": next(name for name in NAMES if len(name) == 32)},
    "/v1/mesh/history": {"sector": 0},
    "/v1/reserve": {"account": ACCOUNT, "price_uftns": 1},
    "/v1/runs/{id}/output": {"step": "text"},
    "/v1/search": {"text": "1"},
    "/v1/why/vote": {"proposal": 1, "account": ACCOUNT},
}


def ask(path, token="", body=None, **more):
    """Sends a request, retrying while the status is 503."""
    deadline = time.monotonic() + TIMEOUT_S
    headers = {"Authorization": f"Bearer {token}"}
    while True:
        answer = requests.request("POST" if body else "GET", URL + path, json=body, headers=headers, timeout=TIMEOUT_S, **more)
        if answer.status_code != 503:
            return answer
        assert time.monotonic() < deadline, f"{path}: {answer.text}"
        time.sleep(0.2)


DESCRIPTION = ask("/v1/openapi.json").json()


def validator(schema):
    return jsonschema_rs.Draft202012Validator({"allOf": [schema], "components": DESCRIPTION["components"]})


def conforms(what, schema, value):
    errors = [str(error)[:1000] for error in validator(schema).iter_errors(value)]
    assert not errors, f"{what} does not match its schema: {errors[0]}"


def make_tokens():
    owner = json.loads(Path(ask("/v1/owner").json()["directory"], "owner.token").read_text())["token"]
    agent = {"name": "made", "skill": "run", "price_uftns": 1, "slots": 1, "lease_ms": 60_000, "energy": "grid"}
    answers = {"agent": ask("/v1/agents", owner, agent), "spender": ask("/v1/tokens", owner, {"name": "made", "limit_uftns": 1})}
    assert all(answers.values()), [answer.text for answer in answers.values()]
    return {"owner": owner} | {scheme: answer.json()["token"] for scheme, answer in answers.items()}


def make_run(owner):
    """Returns the ids of a plan and of its run, which then waits for an answer."""
    source = 'text = file.write(from=file("in.txt"), path="out.txt"); human.confirm(question="Good?", show=text);'
    plan = ask("/v1/plans", owner, {"source": source, "files": {"in.txt": "rain"}}).json()["plan"]["hash"]
    assert ask(f"/v1/plans/{plan}/approve", owner, {"budget_uftns": 1})
    return {plan, ask(f"/v1/plans/{plan}/run", owner, {"arguments": {}}).json()["run"]["id"]}


def things_that_exist(tokens):
    """Requests every path with the real ids from things.sh, because generated ids match nothing."""
    for path, methods in DESCRIPTION["paths"].items():
        if "get" not in methods or path in NOT_MADE | {"/v1/live"}:
            continue
        token = next((tokens[scheme] for needs in methods["get"].get("security", []) for scheme in needs), "")
        segment = next((each["schema"] for each in methods["get"].get("parameters", []) if each["in"] == "path"), {})
        paths = {re.sub(r"{\w+}", name, path.replace("{part}", "0")) for name in NAMES if re.search(segment.get("pattern", ""), name)}
        deadline = time.monotonic() + TIMEOUT_S
        # Retry, because some data appears only after a delay, such as the first point of a history.
        while not any(answers := [ask(each, token, params=QUERIES.get(path)) for each in sorted(paths)]):
            assert time.monotonic() < deadline, f"{path} finds nothing; see things.sh: {[answer.text for answer in answers[:3]]}"
            time.sleep(0.2)
        if described := methods["get"]["responses"]["200"]["content"].get("application/json"):
            conforms(path, {"items": described["schema"]}, [answer.json() for answer in answers if answer.ok])


def the_stream(tokens):
    message = DESCRIPTION["components"]["schemas"]["LiveMessage"]
    missing = {kind["properties"]["event"]["const"] for kind in message["oneOf"]}
    deadline = time.monotonic() + TIMEOUT_S
    with ask("/v1/live", tokens["owner"], stream=True) as stream:
        for line in stream.iter_lines(chunk_size=None):
            field, _, value = line.decode().partition(": ")
            if field == "event":
                event = value
            elif field == "data":
                conforms(f"the stream's `{event}`", message, {"event": event, "data": json.loads(value)})
                missing.discard(event)
            if not missing or time.monotonic() > deadline:
                break
    assert not missing, f"the stream never sent {missing}"


def made_up_requests(tokens):
    settings = Path(__file__).with_name("schemathesis.toml")
    options = ["--phases", "coverage,fuzzing", "--max-examples", EXAMPLES, "--seed", SEED]
    variables = os.environ | {scheme.upper(): token for scheme, token in tokens.items()}
    subprocess.run(["st", "--config-file", settings, "run", f"{URL}/v1/openapi.json", *options], env=variables, check=True)


schemathesis.openapi.from_dict(DESCRIPTION).validate()
for problem in DESCRIPTION["components"]["schemas"]["Problem"]["properties"]["type"]["enum"]:
    assert ask(problem).ok, f"{problem} is not explained"
TOKENS = make_tokens()
assert ask("/v1/conversations/made", TOKENS["owner"], {"partners": [{"kind": "model", "name": "auto"}]})
NAMES |= make_run(TOKENS["owner"])
things_that_exist(TOKENS)
the_stream(TOKENS)
made_up_requests(TOKENS)
METRICS = ask("/metrics").text
assert "mesh30k_panics_total{" not in METRICS, "something panicked; the node's log says where"
subprocess.run(["promtool", "check", "metrics"], input=METRICS, text=True, check=True)
