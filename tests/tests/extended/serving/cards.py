"""Models and jobs share simulated AMD cards of 8 and 24 GiB. It needs root, and uses stand-ins for llama.cpp.

The script starts itself again in a mount namespace, where it replaces /sys/class and /dev.
"""

import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import tiny_models
from lab import OUTCOME_TIMEOUT_S, Client, Lab, check, eventually, same, wait_until

SMALL_MODELS = ["one", "three", "two"]
# Long enough for the node to do what it should not.
PATIENCE_S = 3
STAND_IN = Path(__file__).resolve().parents[3] / "src/stand_in.py"
LLAMA_SERVER = f"""#!{sys.executable}
import os, runpy, sys
if "--list-devices" in sys.argv:
    print("Available devices:")
    print("  ROCm0: AMD Radeon (8192 MiB, 8192 MiB free)")
    print("  ROCm1: AMD Radeon (24576 MiB, 24576 MiB free)")
    sys.exit()
name, port = (sys.argv[sys.argv.index(option) + 1] for option in ("--alias", "--port"))
sys.argv[1:] = ["--model", name, "--port", port, "--api-key", os.environ["LLAMA_API_KEY"], "--always", "#name"]
runpy.run_path("{STAND_IN}")
"""
# A file above 200 kB stands for 20 GiB of weights, and any other for 1 GiB.
LLAMA_FIT_PARAMS = """#!/bin/sh
while [ "$1" != --model ]; do shift; done
[ "$(wc -c <"$2")" -gt 200000 ] && mib=20480 || mib=1024
[ -z "${ROCR_VISIBLE_DEVICES-all}" ] && echo "Host $mib 0 0" || echo "ROCm0 $mib 0 0"
"""
# Makes the node count at least four cores, so that only the cards limit its jobs.
FOUR_CORES = """
#include <sys/syscall.h>
#include <unistd.h>
int sched_getaffinity(int pid, size_t size, char *cores) {
    syscall(SYS_sched_getaffinity, pid, size, cores);
    cores[0] |= 15;
    return 0;
}
"""
# Keeps the devices of this machine, except its GPUs.
MOUNTS = """
mount -t tmpfs cards /sys/class
mount -t tmpfs devices "$0"
cp -ax /dev/. "$0"
rm -rf "$0/dri" "$0/kfd" "$0"/nvidia*
mkdir "$0/dri"
for name in kfd dri/renderD128 dri/renderD129; do cp -a /dev/null "$0/$name"; done
for name in pts shm; do mount --rbind /dev/$name "$0/$name"; done
mount --rbind "$0" /dev
umount --recursive "$0"
"""


class Card:
    """What the driver says about a card."""

    def __init__(self, minor, size_gib):
        self.name = f"GPU-{minor:016x}"
        self.folder = Path(f"/sys/class/drm/renderD{minor}/device")
        self.folder.mkdir(parents=True)
        for file, value in {"vendor": "0x1002", "unique_id": f"{minor:016x}", "mem_info_vram_total": size_gib << 30}.items():
            (self.folder / file).write_text(f"{value}\n")
        self.use(0)

    def use(self, gib):
        """Plays another program that holds this much of the card's memory."""
        (self.folder / "new").write_text(f"{gib << 30}\n")
        (self.folder / "new").replace(self.folder / "mem_info_vram_used")


def places():
    return {server.model: server.variable("ROCR_VISIBLE_DEVICES") for server in host.servers()}


def start_job():
    job = host.spawn("run", "--gpus", 2, "--", "printenv", "ROCR_VISIBLE_DEVICES", stdout=subprocess.PIPE)
    lab.callback(job.kill)
    return job


def finish(job):
    cards, _ = job.communicate(timeout=OUTCOME_TIMEOUT_S)
    same((job.returncode, set(cards.strip().split(","))), (0, {small.name, large.name}))


def fill(card, gib):
    """Plays another program, and waits until the node has read the card."""
    card.use(gib)
    wait_until("the node sees the other program", lambda: f"programs use {gib << 10} MiB" in str(host.get("/v1/why/native")))


def small_models_share_the_small_card():
    for model in SMALL_MODELS:
        same(client.chat(model).text(), model)
    same(places(), dict.fromkeys(SMALL_MODELS, small.name))


def large_model_waits_until_the_large_card_is_free():
    before = host.servers()
    fill(large, 23)
    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(client.chat, "large")
        try:
            eventually("the model waits", lambda: host.states("large"), ["waiting"])
            time.sleep(PATIENCE_S)
            assert not request.done(), request.result()
            # Unloading the small models would not help, so they still answer.
            same(client.chat("one").text(), "one")
            same(host.servers(), before)
        finally:
            large.use(0)
        same(request.result().text(), "large")
    same(places(), dict.fromkeys(SMALL_MODELS, small.name) | {"large": large.name})


def models_give_way_to_a_job():
    assert host.loaded()
    finish(start_job())
    same(host.loaded(), [])


def job_waits_while_another_program_fills_a_card():
    fill(small, 7)
    job = start_job()
    time.sleep(PATIENCE_S)
    same(job.poll(), None)
    small.use(0)
    finish(job)


def start_sharing_job(size, *options, script="true"):
    command = ["sh", "-c", f"{script}; printenv ROCR_VISIBLE_DEVICES"]
    return host.run("run", "--detach", "--gpu-memory", size, *options, "--", *command).strip()


def three_jobs_of_6_gib_share_the_large_card():
    fill(small, 6)
    # The parts meet in their cache, so none ends before three run. The fourth must wait for one of them.
    script = "cd ~/.cache; touch {index}; until [ $(ls | wc -l) -ge 3 ]; do sleep 0.1; done; sleep 0.5; ls | wc -l"
    task = start_sharing_job("6GiB", "--array", "1-4", "--cache", "barrier", script=script)
    words = host.run("task", "wait", task).split()
    same((min(words[::2]), words[1::2]), ("3", [large.name] * 4))
    small.use(0)


def job_of_20_gib_waits_for_the_large_card():
    code, _, stderr = host.attempt("run", "--gpu-memory", "24GiB", "--", "true")
    assert code == 125 and "23552 MiB" in " ".join(stderr.split()), stderr
    fill(large, 10)
    task = start_sharing_job("20GiB", "--gpus", 1)
    time.sleep(1)
    assert "GPU-" not in host.attempt("task", "result", task)[1]
    large.use(0)
    same(host.run("task", "wait", task).strip(), large.name)


def lowered_oom_score_is_restored():
    script = "score=/proc/$$/task/$$/oom_score_adj; echo 999 >$score; until grep -x 1000 $score; do sleep 0.05; done"
    same(host.run("run", "--gpus", 1, "--", "sh", "-ec", script).strip(), "1000")


if "IN_NAMESPACE" not in os.environ:
    # With CAP_SYS_RESOURCE, the node would make a job's OOM score its minimum. An ordinary user's node cannot.
    command = ["unshare", "--mount", "setpriv", "--bounding-set=-sys_resource", sys.executable, "-B", *sys.argv]
    os.execvpe("unshare", command, os.environ | {"IN_NAMESPACE": "1"})
with tempfile.TemporaryDirectory() as devices:
    subprocess.run(["sh", "-ec", MOUNTS, devices], check=True)
# The large card comes first, so that a node that takes the first card with room fails.
large = Card(128, 24)
small = Card(129, 8)
for name in "ROCR_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES":
    os.environ.pop(name, None)

with Lab() as lab:
    programs = lab.folder / "bin"
    programs.mkdir()
    for name, script in ("llama-server", LLAMA_SERVER), ("llama-fit-params", LLAMA_FIT_PARAMS):
        (programs / name).write_text(script)
        (programs / name).chmod(0o755)
    cores = lab.folder / "cores.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", cores, "-"], input=FOUR_CORES, text=True, check=True)
    host = lab.add("ana", "--native-jobs", "all", programs=programs, MESH30K_RESOURCES_MEMORY_MIB="8192", LD_PRELOAD=str(cores))
    for model, letter in zip(SMALL_MODELS, "ABC"):
        host.run("model", "add", tiny_models.chat(lab.folder / f"{model}.gguf", letter))
    host.run("model", "add", tiny_models.chat(lab.folder / "large.gguf", "L", feed_forward=1_024))
    host.run("model", "serve", "--unconfined")
    host.wait_for(*SMALL_MODELS, "large")
    client = Client(host, "app")
    check(
        small_models_share_the_small_card,
        large_model_waits_until_the_large_card_is_free,
        models_give_way_to_a_job,
        job_waits_while_another_program_fills_a_card,
        three_jobs_of_6_gib_share_the_large_card,
        job_of_20_gib_waits_for_the_large_card,
        lowered_oom_score_is_restored,
    )
