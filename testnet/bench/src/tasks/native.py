"""Benchmarks native jobs on the other member of a private mesh, side by side with the tools that people use today.

  empty=10000    empty parts, against HyperQueue
  files=1000     files with one small output each, against GNU parallel on this machine
  numpy=1000     small NumPy calls through Executor.map, against Dask
  inputs=10000   the start of a further part with so many cached input files, against cp -r
  image=30       whole commands with a cached container image, against the same commands without it
  sleep=200      parts of one second, against the ideal time
  large=100000   the nodes' peak memory and the time of `task show`, for one task with so many parts

Both sides use all cores, and are warmed up first. The results of both are checked. Only mesh30k confines its jobs.
The machine must be idle, because a host gives the jobs of other members the lowest priority.
The first run installs HyperQueue and Dask with pip. GNU parallel, skopeo and docker-registry must be on PATH. Needs Linux.
"""

import argparse
import contextlib
import json
import logging
import math
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
NUMPY = "numpy==2.4.6"
PACKAGES = ["hyperqueue==0.27.0", "distributed==2026.11.0", NUMPY, "uv==0.13.15"]
COUNTS = {name: int(count) for name, count in re.findall(r"^  (\w+)=(\d+)", __doc__, re.MULTILINE)}
CORES = len(os.sched_getaffinity(0))
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
FURTHER_PARTS = 10
COPIES = 3


def cpu_seconds(pid):
    """Returns the CPU time of a process, of its ended descendants, and of its running ones."""
    processes = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError):
            fields = path.read_text().rpartition(")")[2].split()
            own, ended = (sum(map(int, fields[at : at + 2])) / TICKS_PER_S for at in (11, 13))
            processes[int(path.parent.name)] = (int(fields[1]), own, ended)

    def running(parent):
        return sum(own + ended + running(child) for child, (ppid, own, ended) in processes.items() if ppid == parent)

    return *processes[pid][1:], running(pid)


def server_cpu(pid, name, children):
    own, ended, running = cpu_seconds(pid)
    return {name: own, children: ended + running}


def machine_cpu():
    """Includes kernel threads, processes that nobody has waited for, and any other load."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return {"whole machine": (user + nice + system + irq + softirq) / TICKS_PER_S}


def commands_cpu(name):
    """The CPU time of the commands that this script has run."""
    return {name: os.times().children_user + os.times().children_system}


def measure(action, count, read_cpu):
    """Returns the result of `action`, and its measurement. `read_cpu` returns CPU seconds by process."""
    before = read_cpu() | machine_cpu()
    started = time.perf_counter()
    result = action()
    seconds = time.perf_counter() - started
    after = machine_cpu()
    after = read_cpu() | after
    cpu_ms = {name: (after[name] - before[name]) * 1000 / count for name in after}
    return result, {"seconds": seconds, "cpu_ms_per_part": cpu_ms}


def require(condition, failure):
    if not condition:
        sys.exit(f"the benchmark is invalid: {failure}")


def small_call(seed):
    import numpy

    matrix = numpy.random.default_rng(seed).integers(100, size=(32, 32))
    return (matrix @ matrix).sum(axis=0)


class Bench:
    """Each scenario is a method. It returns its goal, and a measurement for each side, with mesh30k first."""

    def __init__(self, lab):
        # The nodes need uv for the environment with NumPy.
        tools = lab.folder / "tools"
        tools.mkdir()
        (tools / "uv").symlink_to(Path(sys.prefix, "bin/uv"))
        self.requester = lab.add("requester", "--native-jobs", "none", programs=tools)
        self.host = lab.add("host", "--native-jobs", "all", programs=tools)
        self.folder = self.requester.home
        hidden = self.host.home / "hidden"
        hidden.write_text("visible")
        seen = self.run(f"--array=1-{CORES}", "--", "sh", "-c", f"cat {hidden} 2>/dev/null; true")
        require(not seen, "the host does not confine its jobs")

    def command(self, *words, **options):
        done = subprocess.run(words, cwd=self.folder, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
        require(done.returncode == 0, f"{words[:8]} ended with {done.returncode}: {done.stderr[-2000:]}")
        return done.stdout

    def mesh30k(self, *arguments):
        return self.command(os.environ["MESH30K"], *arguments, env=self.requester.variables)

    def run(self, *arguments):
        return self.mesh30k("run", "--host", "host", *arguments)

    def nodes_cpu(self):
        requester = server_cpu(self.requester.node.pid, "requester", "requester's helpers")
        return requester | server_cpu(self.host.node.pid, "host", "host's helpers, sandboxes and programs")

    def last_task(self):
        return json.loads(self.requester.get("/v1/tasks"))["tasks"][0]

    def measure_run(self, count, *arguments):
        """Measures a whole `mesh30k run` command that has `count` parts."""
        stdout, ours = measure(lambda: self.run(*arguments), count, lambda: self.nodes_cpu() | commands_cpu("CLI"))
        task = self.last_task()
        ran = task["parts_done"] - task["parts_failed"] - task["bill"]["cached_parts"]
        require(ran == count, f"{ran} of {count} parts ran and succeeded")
        return stdout, ours

    def write_files(self, name, count):
        """Returns the paths of new files with different contents, relative to the folder."""
        paths = [Path(name, str(number // 100), f"{number}.txt") for number in range(count)]
        for number, path in enumerate(paths):
            (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / path).write_text(f"{name} {number}\n" * 50)
        return paths

    def empty(self, count):
        _, ours = self.measure_run(count, f"--array=1-{count}", "--", "true")
        return "below 1", {"mesh30k": ours, "HyperQueue": self.hyperqueue(count)}

    def hyperqueue(self, count):
        from hyperqueue import Client, Job

        directory = self.folder / "hyperqueue"
        marker = directory / "done"
        directory.mkdir()
        command = [sys.executable, HERE / "hq_baseline.py", directory, str(CORES)]
        with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as cluster:
            require(cluster.stdout.readline(), "HyperQueue did not start")
            client = Client(directory)

            def describe(tasks):
                job = Job(default_workdir=directory)
                for _ in range(tasks - 1):
                    job.program(["true"], stdout=None, stderr=None)
                # The client polls for the end only once a second, so the last task records the time.
                job.program(["touch", str(marker)], stdout=None, stderr=None, priority=-1)
                # `Client.submit` would do this in the measured time, which `hq submit --array` does not need.
                return job._build(client)

            def run(description):
                started = time.time()
                job = client.connection.submit_job(description)
                require(not client.connection.wait_for_jobs([job], lambda _: None), "a task of HyperQueue failed")
                return marker.stat().st_mtime - started

            run(describe(CORES))
            description = describe(count)
            read_cpu = lambda: server_cpu(cluster.pid, "server and worker", "programs")
            seconds, theirs = measure(lambda: run(description), count, read_cpu)
        return theirs | {"seconds": seconds}

    def files(self, count):
        require(shutil.which("parallel"), "GNU parallel is missing; run `apt-get install parallel`")
        paths = self.write_files("files", count)
        script = 'head -n 1 "$1" > "out/$2.txt"'
        _, ours = self.measure_run(count, "--each=files", "--out=ours", "--", "sh", "-c", script, "sh", "{}", "{name}")
        (self.folder / "theirs").mkdir()
        # Both sides start each job with the same shell.
        variables = self.requester.variables | {"PARALLEL_SHELL": "/bin/sh"}
        parallel = lambda *arguments: self.command("parallel", f"-j{CORES}", *arguments, env=variables)
        parallel("true", ":::", "warm")
        arguments = ["head -n 1 {} > theirs/{/.}.txt", ":::", *paths]
        _, theirs = measure(lambda: parallel(*arguments), count, lambda: commands_cpu("parallel and programs"))
        for side in ("ours", "theirs"):
            found = {path.name: path.read_text() for path in (self.folder / side).rglob("*.txt")}
            require(found == {path.name: f"files {path.stem}\n" for path in paths}, f"wrong files in {side}/")
        return "below 1", {"mesh30k": ours, "GNU parallel": theirs}

    def numpy(self, count):
        import distributed
        import mesh30k

        seeds = range(count)
        warm_up = range(count, count + 2 * CORES)
        os.environ["MESH30K_API"] = f"http://127.0.0.1:{self.requester.port}"
        with mesh30k.Executor(hosts=["host"], environment=[NUMPY]) as pool:
            list(pool.map(small_call, warm_up))
            read_cpu = lambda: self.nodes_cpu() | {"caller": time.process_time()}
            our_results, ours = measure(lambda: list(pool.map(small_call, seeds)), count, read_cpu)
        quiet = {"dashboard_address": None, "silence_logs": logging.CRITICAL}
        with distributed.Client(n_workers=CORES, threads_per_worker=1, **quiet) as dask:
            dask.run(small_call, count)
            dask.gather(dask.map(small_call, warm_up))
            workers = dask.run(os.getpid).values()
            read_cpu = lambda: {
                "workers": sum(cpu_seconds(pid)[0] for pid in workers),
                "caller and scheduler": time.process_time(),
            }
            their_results, theirs = measure(lambda: dask.gather(dask.map(small_call, seeds)), count, read_cpu)
        expected = [small_call(seed).tolist() for seed in seeds]
        for side, results in (("mesh30k", our_results), ("Dask", their_results)):
            require([result.tolist() for result in results] == expected, f"{side} returned wrong results")
        return "at most 1", {"mesh30k": ours, "Dask": theirs}

    def inputs(self, count):
        self.write_files("inputs", count)
        checksum = "cd {} && find . -type f | LC_ALL=C sort | xargs cat | cksum".format
        expected = self.command("sh", "-c", checksum("inputs"))
        require(self.run("--mount=inputs", "--", "sh", "-c", checksum("inputs")) == expected, "a part saw wrong inputs")
        # Each part takes all cores, so the time from one start to the next covers all that a part costs.
        parts = FURTHER_PARTS + 1
        options = ["--mount=inputs", f"--cpus={CORES}", f"--array=1-{parts}"]
        script = f"test -s inputs/{(count - 1) // 100}/{count - 1}.txt && exec date +%s.%N"
        stdout, ours = self.measure_run(parts, *options, "--", "sh", "-c", script)
        starts = sorted(map(float, stdout.split()))
        ours["whole command, s"] = ours["seconds"]
        ours["seconds"] = (starts[-1] - starts[0]) / FURTHER_PARTS
        copy = lambda name: measure(lambda: self.command("cp", "-r", "inputs", name), 1, lambda: commands_cpu("cp"))[1]
        copies = sorted((copy(f"copy-{number}") for number in range(COPIES)), key=lambda side: side["seconds"])
        require(self.command("sh", "-c", checksum("copy-0")) == expected, "cp made a wrong copy")
        return "at most 0.2", {"mesh30k": ours, "cp -r": copies[COPIES // 2]}

    def image(self, count):
        from lab import free_port
        from registry import Registry, layer, programs

        registry = Registry(self.folder / "registry", free_port())
        # A sandbox mounts each entry of /etc, of which a distribution has about a hundred.
        files = programs("cat") | {f"etc/{number}": b"" for number in range(100)}
        registry.add_image("bench", [layer(files), layer({"etc/os-release": b"image"})])
        tag = f"{registry.address}/bench"
        with registry.serving():
            pinned = self.mesh30k("task", "pull", tag).strip()
            options = {"digest": ["--image", pinned], "tag": ["--image", tag], "plain": []}
            seconds = {side: [] for side in options}
            for _ in range(1 + count):
                for side, words in options.items():
                    stdout, run = measure(lambda: self.run(*words, "--", "cat", "/etc/os-release"), 1, dict)
                    require((stdout == "image") == bool(words), f"the job for {side} saw the wrong files")
                    seconds[side].append(run["seconds"])
        medians = {side: statistics.median(times[1:]) for side, times in seconds.items()}
        ours = {"seconds": medians["digest"], "with a tag, which skopeo resolves, ms": medians["tag"] * 1000}
        return "at most 2", {"mesh30k with an image": ours, "mesh30k without": {"seconds": medians["plain"]}}

    def sleep(self, count):
        _, ours = self.measure_run(count, f"--array=1-{count}", "--", "sleep", "1")
        return "at most 1.05", {"mesh30k": ours, "ideal": {"seconds": math.ceil(count / CORES)}}

    def large(self, count):
        _, ours = self.measure_run(count, f"--array=1-{count}", "--", "true")
        task = self.last_task()["id"]
        ours["task show, s"] = measure(lambda: self.mesh30k("task", "show", task), 1, dict)[1]["seconds"]
        for member in (self.requester, self.host):
            peak_kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{member.node.pid}/status").read_text())[1]
            ours[f"peak memory of the {member.name}, MiB"] = int(peak_kib) / 1024
        return "the requester below 300 MiB, and `task show` within 1 s", {"mesh30k": ours}


def print_scenario(name, count, goal, sides):
    seconds = [side["seconds"] for side in sides.values()]
    ratio = f"ratio {seconds[0] / seconds[1]:.2f}, " if len(seconds) == 2 else ""
    print(f"{name}={count}: {ratio}goal: {goal}")
    for system, side in sides.items():
        print(f"  {system}: {side['seconds']:.3f} s")
        rows = {key: value for key, value in side.items() if key not in ("seconds", "cpu_ms_per_part")}
        rows |= {f"CPU ms per part: {process}": ms for process, ms in side.get("cpu_ms_per_part", {}).items()}
        for label, value in rows.items():
            print(f"    {label:<58}{value:9.2f}")
    sys.stdout.flush()


def scenario(text):
    name, _, count = text.partition("=")
    if name not in COUNTS or int(count or 1) < 1:
        raise ValueError(text)
    return name, int(count or COUNTS[name])


def enter_venv(venv):
    """Installs the packages if they are missing, and runs this script again with them."""
    installed = venv / "complete"
    if not installed.exists() or installed.read_text().split() != PACKAGES:
        print(f"Installing {', '.join(PACKAGES)} in {venv}", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
        subprocess.run([venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *PACKAGES], check=True)
        installed.write_text("\n".join(PACKAGES))
    if Path(sys.prefix).resolve() != venv:
        os.execv(venv / "bin/python", [venv / "bin/python", "-B", *sys.argv])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", type=scenario, metavar="NAME[=COUNT]", help="default: all")
    parser.add_argument("--program", required=True, type=Path, help="the mesh30k binary")
    parser.add_argument("--sdk", type=Path, default=HERE / "../../../../cli/sdk", help="the source of the Python SDK")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    enter_venv((cache / "mesh30k/native-baselines").resolve())
    os.environ["MESH30K"] = str(options.program.resolve())
    # `mesh30k-bench` puts lab.py and registry.py beside this script.
    tests = HERE / "../../../../tests/tests/extended"
    sys.path += [str(options.sdk.resolve()), str(tests / "serving"), str(tests / "native")]
    from lab import Lab

    report = {}
    with Lab() as lab:
        bench = Bench(lab)
        for name, count in (dict(options.scenarios) or COUNTS).items():
            goal, sides = getattr(bench, name)(count)
            report[name] = {"count": count, "cores": CORES, "goal": goal, "sides": sides}
            if not options.json:
                print_scenario(name, count, goal, sides)
    if options.json:
        print(json.dumps(report))


if __name__ == "__main__":
    main()
