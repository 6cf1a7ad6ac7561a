"""Writes the SBOM (CycloneDX) and the licence texts of everything linked into the binary: materials.py ARCHITECTURE BILL NOTICES"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

INPUTS = ["MESH30K_NETWORKS", "MESH30K_RELEASE_URL", "MESH30K_RELEASE_KEYS"]
# Crates that bundle a C or C++ library: its name, licence and directory. Its version follows the + in the crate's version.
VENDORED = {"librocksdb-sys": ("rocksdb", "Apache-2.0", "rocksdb"), "lz4-sys": ("lz4", "BSD-2-Clause", "liblz4/lib")}


def run(*command):
    return subprocess.check_output(command, encoding="utf-8").strip()


def linked_crates(architecture):
    """Uses `cargo tree`, because the metadata also lists dependencies of tests, other platforms and unused features."""
    target = f"{architecture}-unknown-linux-gnu"
    tree = run(*"cargo tree --locked --package mesh30k --edges normal,no-proc-macro --prefix none --target".split(), target)
    known = json.loads(run(*"cargo metadata --locked --format-version 1 --filter-platform".split(), target))["packages"]
    known = {(crate["name"], crate["version"]): crate for crate in known}
    return [known[key] for key in sorted(set(re.findall(r"^(\S+) v(\S+)", tree, re.M)))]


def pinned(tool):
    """Returns the version of a tool with which releases are compiled."""
    return re.search(rf"^{tool}=(\S+)$", Path(__file__).with_name("with-toolchain.sh").read_text(), re.M)[1]


def library(name, version, licence):
    return {"type": "library", "name": name, "version": version, "licenses": [{"expression": licence.replace("/", " OR ")}]}


def components(crates):
    locked = re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"', Path("Cargo.lock").read_text())
    checksums = {(name, version): checksum for name, version, checksum in locked}
    for crate in crates:
        name, version = crate["name"], crate["version"]
        component = library(name, version, crate["license"])
        if crate["source"]:
            component["purl"] = f"pkg:cargo/{name}@{version.replace('+', '%2B')}"
            component["hashes"] = [{"alg": "SHA-256", "content": checksums[name, version]}]
        yield component
        if name in VENDORED:
            inner, licence, _ = VENDORED[name]
            yield library(inner, re.split("[+-]", version)[-1], licence)
    yield library("rust-std", pinned("rust"), "MIT OR Apache-2.0")
    yield library("libstdc++", pinned("gcc"), "GPL-3.0-or-later WITH GCC-exception-3.1")


def bill(crates):
    parts = list(components(crates))
    program = next(part for part in parts if part["name"] == "mesh30k")
    parts.remove(program)
    inputs = {"commit": run("git", "rev-parse", "HEAD")} | {name: os.environ.get(name, "") for name in INPUTS}
    properties = [{"name": name, "value": value} for name, value in inputs.items()]
    metadata = {"component": program | {"type": "application"}, "properties": properties}
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": metadata, "components": parts}


def notices(crates):
    """Lists each licence text once, with the crates that use it."""
    holders = {}
    for crate in (crate for crate in crates if not crate["name"].startswith("mesh30k")):
        folder = Path(crate["manifest_path"]).parent
        files = list(folder.iterdir())
        if crate["name"] in VENDORED:
            files += (folder / VENDORED[crate["name"]][2]).iterdir()
        files = sorted(file for file in files if file.is_file() and re.match("licen[cs]e|notice|copyright", file.name, re.I))
        texts = [file.read_text("utf-8", "replace").strip() for file in files]
        for text in texts or [f"{crate['license']}; by {', '.join(crate['authors']) or crate['repository']}"]:
            holders.setdefault(text, []).append(f"== {crate['name']} {crate['version']}\n")
    return "".join(f"{''.join(names)}\n{text}\n\n" for text, names in holders.items())


if __name__ == "__main__":
    linked = linked_crates(sys.argv[1])
    Path(sys.argv[2]).write_text(json.dumps(bill(linked), indent=1) + "\n", "utf-8")
    Path(sys.argv[3]).write_text(notices(linked), "utf-8")
