"""The Snakemake plugin against a running node. Needs snakemake and pytest."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import snakemake.common.tests
from common import HOSTS, running_task
from mesh30k._client import Client
from snakemake_executor_plugin_mesh30k import ExecutorSettings

sys.path.append(str(Path(__file__).parents[1] / "native"))
from registry import Registry, layer, programs

SNAKEMAKE = [sys.executable, "-m", "snakemake"]
ON_MESH = ["--executor", "mesh30k", "--jobs", "4", *(["--mesh30k-hosts", ",".join(HOSTS)] if HOSTS else [])]


class TestSnakemakeSuite(snakemake.common.tests.TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self):
        return "mesh30k"

    def get_executor_settings(self):
        return ExecutorSettings(hosts=",".join(HOSTS))

    def get_assume_shared_fs(self):
        return False


def start(directory, rule, *options):
    shutil.copy(Path(__file__).with_name("Snakefile"), directory)
    return subprocess.Popen([*SNAKEMAKE, rule, *ON_MESH, *options], cwd=directory)


def test_checkpoint_with_directory_output(tmp_path):
    (tmp_path / "the input.txt").write_text("rain")
    assert start(tmp_path, "summary").wait() == 0
    assert (tmp_path / "summary.txt").read_text() == "RAIN"
    assert (tmp_path / "tmp/split/empty").is_dir()
    assert not (tmp_path / "undeclared").exists() and list(tmp_path.glob(".snakemake/mesh30k/*/undeclared*"))


@pytest.fixture
def views(tmp_path, monkeypatch):
    """Returns a function that runs views.smk, whose data is not in git."""
    files = {
        **{f"data/{sample}.txt": sample for sample in "dbfaec"},
        "config.yaml": "scale: 2",
        "profiles/default/config.yaml": "keep-going: true",
        "scripts/scale.py": "print(snakemake.config, file=open(snakemake.output[0], 'w'))",
        "scripts/token.txt": "hunter2",
        "Snakefile": Path(__file__).with_name("views.smk").read_text(),
        "../reference/genome.fa": "",
    }
    for name, text in files.items():
        (tmp_path / "work" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "work" / name).write_text(text)
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setenv("RATE", "2")
    return lambda *args: subprocess.run([*SNAKEMAKE, *args, "--config", "depth=3"], capture_output=True, text=True)


def test_globs_and_configuration_give_the_local_result(views):
    names = ("merged", "counted", "scripted")
    remote = views(*ON_MESH)
    assert remote.returncode == 0 and "did not run as" not in remote.stderr, remote.stderr
    assert list(Path().glob(".snakemake/mesh30k/*/merged.index*"))
    results = [Path(name).read_text() for name in names]
    assert views("--cores", "1", "--forceall").returncode == 0
    assert results == [Path(name).read_text() for name in names]


def test_job_that_differs_on_the_host_fails(views):
    messages = {
        "parameter": "params is ['1'] on the host",
        "global_value": "RATE is '1' on the host",
        "variable": "the variable RATE is not set",
        "undeclared": "data/a.txt, which was not sent",
        "beside_script": "scripts/token.txt, which was not sent",
        "side_effect": "index.txt, which was not sent",
        "changed_input": "its change to data/b.txt",
        "outside": "genome.fa is missing",
    }
    remote = views(*messages, *ON_MESH)
    assert remote.returncode == 1 and not list(Path().glob("*.bad")), remote.stderr
    assert [message for message in messages.values() if message not in remote.stderr] == [], remote.stderr


def test_rules_run_in_their_containers(tmp_path):
    registry = Registry(tmp_path / "registry", 5000)
    base = layer(programs("bash", "cat", "mkdir", "ln"))
    for name in ("one", "two"):
        registry.add_image(name, [base, layer({"name": name.encode()})], Env=["COLOUR=red"], Entrypoint=["/missing"])
    work = tmp_path / "work"
    work.mkdir()
    (work / "the input.txt").write_text("rain ")
    shutil.copy(Path(__file__).with_name("containers.smk"), work / "Snakefile")
    command = [*SNAKEMAKE, *ON_MESH, "--sdm", "apptainer", "--keep-going", "--config", f"registry={registry.address}"]
    with registry.serving():
        good = subprocess.run(command, cwd=work, capture_output=True, text=True)
        bad = subprocess.run([*command, "--", "fails", "links", "times"], cwd=work, capture_output=True, text=True)
    assert good.returncode == 0 and list(work.glob(".snakemake/mesh30k/*/undeclared*")), good.stderr
    assert (work / "summary.txt").read_text() == "RAIN ONE RED TWO\n"
    assert (work / "parts/split/empty").is_dir()
    assert (work / "logs/fails.log").read_text() == "why\n" and not list(work.glob("*.bad"))
    assert "cannot return the links ['links.bad']" in bad.stderr and "with `benchmark:`" in bad.stderr, bad.stderr


def test_failed_job_returns_only_its_log(tmp_path):
    assert start(tmp_path, "broken").wait() == 1
    assert (tmp_path / "logs/broken.log").read_text() == "why\n"
    assert not (tmp_path / "broken.txt").exists()


def test_interrupt_cancels_the_task(tmp_path):
    client = Client()
    process = start(tmp_path, "endless")
    try:
        task = running_task(client, "snakemake endless")
        process.send_signal(signal.SIGINT)
        process.wait(60)
    finally:
        process.kill()
    assert client.get(task)["state"] == "cancelled"


def test_directory_output_brings_no_code_without_consent(tmp_path):
    def files():
        return sorted(path.name for path in (tmp_path / "plots").glob("[!.]*"))

    assert start(tmp_path, "album").wait() == 1 and not (tmp_path / "album.txt").exists()
    assert start(tmp_path, "plots").wait() == 0
    assert files() == ["a.png", "test_a.py.untrusted"] and not (tmp_path / "plots/.git").exists()
    assert start(tmp_path, "album", "--forceall", "--mesh30k-keep-names").wait() == 0
    assert files() == ["a.png", "test_a.py"]


def test_job_has_the_workflows_path_and_its_own_out(tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out/input").write_text("rain\n")
    rule = "rule a:\n  input: 'out/input'\n  output: 'out/result'\n  shell: '(pwd; cat %s/{input}; ls) > {output}'\n"
    (tmp_path / "Snakefile").write_text(rule % tmp_path)
    subprocess.run([*SNAKEMAKE, *ON_MESH], cwd=tmp_path, check=True)
    assert (tmp_path / "out/result").read_text() == f"{tmp_path}\nrain\nSnakefile\nout\n"
