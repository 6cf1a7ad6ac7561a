"""Checks the alert rules, their tests and every Grafana dashboard query with promtool. Run it in their directory."""

import json
import subprocess
import tempfile
from pathlib import Path

import yaml


def promtool(*arguments):
    subprocess.run(["promtool", *arguments], check=True)


promtool("check", "rules", "--lint=all", "--lint-fatal", "alerts.yml")
promtool("test", "rules", "alerts_test.yml")

runbooks = Path("../monitoring.md").read_text()
cases = [case for test in yaml.safe_load(Path("alerts_test.yml").read_text())["tests"] for case in test["alert_rule_test"]]
for rule in (rule for group in yaml.safe_load(Path("alerts.yml").read_text())["groups"] for rule in group["rules"]):
    name = rule["alert"]
    outcomes = {"exp_alerts" in case for case in cases if case["alertname"] == name}
    assert outcomes == {True, False}, f"{name} needs a case that fires and one that stays quiet"
    assert f"\n### {name}\n" in runbooks, f"{name} has no runbook"
    assert rule["annotations"]["runbook_url"].endswith(f"#{name.lower()}"), f"{name} links to another runbook"

panels = [panel for panel in json.loads(Path("board.json").read_text())["panels"] if panel["type"] != "row"]
for panel in panels:
    assert panel["fieldConfig"]["defaults"]["unit"] and panel["datasource"]["uid"] == "${datasource}", panel["title"]
queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
with tempfile.NamedTemporaryFile("w") as file:
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    yaml.safe_dump({"groups": [{"name": "board", "rules": rules}]}, file)
    promtool("check", "rules", file.name)
