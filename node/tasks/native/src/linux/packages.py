"""Ends a program that would use other packages than on its submitter's machine. See packages.rs.

Each line of MESH30K_UNSENT_PACKAGES is a keyword, a space and a value:

- `packages`: the submitter's distributions, each as NAME-VERSION.
- `programs`: the commands that they provide.
- `advice`: what to do about the lines below it.
- `modules`: the top-level modules that the job may import only from one of those distributions, or from its own files.
- `missing`: the modules that were left out of the environment.
- `file`: the end of the path of a file or a directory that was left out of it.

Every interpreter of the job runs this first, so it imports nothing that Python has not loaded already.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

GUARD_DIR = os.path.dirname(os.path.abspath(__file__))
SYSTEM_DIRS = ("/bin", "/usr/bin", "/usr/sbin", "/usr/local/bin")


def refuse(problem: str, advice: str) -> None:
    # An ImportError would select the program's fallback, and a SystemExit may be caught too.
    try:
        open(f"{GUARD_DIR}-refused", "a").close()
        os.write(2, f"mesh30k: {problem}; {advice}\n".encode())
        sys.stdout.flush()
    finally:
        os._exit(1)


def is_from_job(path: str) -> bool:
    """A job that installs packages by itself gets the same ones on the submitter's machine."""
    try:
        return os.stat(path).st_ctime_ns > os.stat(__file__).st_ctime_ns
    except OSError:
        return False


def read(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


class Guard:
    def __init__(self, description: str) -> None:
        self.words: dict[str, dict[str, str]] = {"packages": {}, "programs": {}, "modules": {}, "missing": {}, "file": {}}
        advice = ""
        for line in description.splitlines():
            keyword, _, value = line.partition(" ")
            if keyword == "advice":
                advice = value
            elif keyword in self.words:
                self.words[keyword].update(dict.fromkeys([value] if keyword == "file" else value.split(), advice))

    def find_spec(self, name: str, path: "Sequence[str] | None" = None, target: "ModuleType | None" = None) -> None:
        advice = self.words["modules"].get(name) or self.words["missing"].get(name)
        if advice is None or self.is_system_program() or is_from_job(f"{sys.prefix}/bin"):
            return

        finders = (it for it in sys.meta_path if it is not self and hasattr(it, "find_spec"))
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        if spec is None:
            refuse(f"the job imports {name}, which is among your Python packages, but was not sent", advice)
        elif name in self.words["modules"] and not self.is_same(name, spec):
            refuse(f"the job imports {name}, but has another version of it than your Python packages", advice)

    def is_system_program(self) -> bool:
        """Such a program uses the system's packages on the submitter's machine too."""
        directory, name = os.path.split((getattr(sys, "argv", None) or [""])[0])
        return directory in SYSTEM_DIRS and name not in self.words["programs"]

    def is_same(self, name: str, spec: "ModuleSpec") -> bool:
        places = spec.submodule_search_locations or [spec.origin or ""]
        sites = [it for it in map(os.path.dirname, places) if it.endswith(("/site-packages", "/dist-packages"))]
        return all(is_from_job(site) or self.has_same_distribution(site, name) for site in sites)

    def has_same_distribution(self, site: str, module: str) -> bool:
        for entry in os.listdir(site):
            stem, kind = os.path.splitext(entry)
            name, version = [*stem.split("-"), ""][:2]
            name = name.lower().replace(".", "_")
            if kind not in (".dist-info", ".egg-info") or f"{name}-{version}" not in self.words["packages"]:
                continue
            if name == module.lower() or module in read(f"{site}/{entry}/top_level.txt").split():
                return True
            files = "\n" + read(f"{site}/{entry}/RECORD")
            if f"\n{module}/" in files or f"\n{module}." in files:
                return True
        return False

    def check_access(self, event: str, args: "tuple[object, ...]") -> None:
        if event in ("open", "os.listdir", "os.scandir") and isinstance(args[0], (str, os.PathLike)):
            path = os.path.abspath(os.fsdecode(args[0]))
            for end, advice in self.words["file"].items():
                if path.startswith(sys.prefix + "/") and f"/{end}/" in f"{path}/":
                    refuse(f"the job reads {end}, which was left out of your environment", advice)


def run_hidden_module() -> None:
    """Imports the sitecustomize of the job or of its host, if there is one."""
    sys.path[:] = [entry for entry in sys.path if entry != GUARD_DIR]
    own = sys.modules.pop("sitecustomize")
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if error.name != "sitecustomize":
            raise
    finally:
        sys.modules.setdefault("sitecustomize", own)


guard = Guard(os.environ.get("MESH30K_UNSENT_PACKAGES", ""))
sys.meta_path.insert(0, guard)
if guard.words["file"] and hasattr(sys, "addaudithook"):
    sys.addaudithook(guard.check_access)
run_hidden_module()
