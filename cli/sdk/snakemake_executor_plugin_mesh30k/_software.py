# How Snakemake itself gets to a host.
#
# Hosts install only wheels, and Snakemake's dependency connection_pool has none. Both are pure Python, so the plugin
# sends this machine's copies, and the environment holds the other dependencies.

import importlib.metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import mesh30k
from mesh30k._client import CONDA_SUFFIXES

SENT_PACKAGES = ("snakemake", "connection-pool")


def software(environment_file: str | None) -> tuple[str | list[str], dict[str, Path]]:
    """Returns the environment to resolve, and the files to send. A conda environment has its own Snakemake."""
    plugin = Path(__file__).parent
    sdk = Path(mesh30k.__file__).parent
    files = {"host.py": plugin / "_host.py", "checked.py": plugin / "_checked.py"}
    for module in (plugin / "_job.py", sdk / "_state.py", sdk / "_trace.py"):
        files[f"mesh30k_worker/{module.name}"] = module
    if environment_file and Path(environment_file).suffix in CONDA_SUFFIXES:
        return environment_file, files
    requirements = [Path(environment_file).read_text("utf-8")] if environment_file else []
    for package in SENT_PACKAGES:
        distribution = importlib.metadata.distribution(package)
        if distribution.files is None:
            raise ValueError(f"cannot list the files of {package}; set --mesh30k-environment to a conda file with it")
        for file in distribution.files:
            # The list of an egg also names the files of its source, which are not installed.
            if ".." not in file.parts and file.suffix != ".pyc" and Path(file.locate()).is_file():
                files[f"packages/{file}"] = Path(file.locate())
        for requirement in map(Requirement, distribution.requires or ()):
            is_needed = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
            if is_needed and canonicalize_name(requirement.name) not in SENT_PACKAGES:
                requirement.marker = None
                requirements.append(str(requirement))
    return requirements, files
