# What a job computes, as far as the Snakefile decides it. This module also runs on the host.

import os
import re
from collections.abc import Iterable
from typing import Any

# Snakemake passes these to a rule's code, where they hide the globals of the same name.
RULE_ARGUMENTS = {"input", "output", "params", "wildcards", "threads", "resources", "log", "rule"}


def key(job: Any) -> str:
    return f"{job.rule.name} {sorted((job.wildcards_dict or {}).items())}"


def describe(job: Any, code: Iterable[Any], has_inputs: bool) -> dict[str, Any]:
    """`code` has the code objects of the rule's body. In a group, the parameters may depend on a future input."""
    names = {"config"} if job.is_script or job.is_notebook or job.is_wrapper else set()
    for block in code:
        names.update(block.co_names, re.findall(r"\{(\w+)", str(block.co_consts).replace("{{", "")))
    variables = job.rule.run_func.__globals__
    values = {
        **{name: variables[name] for name in (names & variables.keys()) - RULE_ARGUMENTS},
        "input": [str(file) for file in job.input if not file.is_storage],
        "output": [str(file) for file in job.output if not file.is_storage],
        "the command": job.rule.shellcmd,
        "the size of the absolute inputs": sum(
            os.path.getsize(file) for file in job.input if os.path.isabs(file) and os.path.isfile(file)
        ),
    }
    described = {name: unordered(value) for name, value in values.items()}
    if has_inputs:
        described["params"] = [*map(unordered, job.params)]
    return described


def unordered(value: Any) -> Any:
    """Lists of samples often come from a `set`, whose order also differs between local runs."""
    is_names = isinstance(value, list) and all(isinstance(item, str) for item in value)
    return "\n".join(sorted(value)) if is_names else value
