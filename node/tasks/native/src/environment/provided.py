"""Finds the Python distributions in unpacked conda packages, and prints a constraint for each. See resolve.rs.

A constraint names a wheel that has only metadata. So uv checks the requirements against conda's version, even if no
index has that, and adds only the dependencies of extras. conda has installed the others.
"""

from __future__ import annotations

import email
import re
import sys
import zipfile
from pathlib import Path

WHEEL = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def metadata_files(packages: Path) -> list[Path]:
    files = []
    for index in packages.glob("**/info/index.json"):
        for site in ("site-packages", "lib/python*/site-packages"):
            for name in ("*.dist-info/METADATA", "*.egg-info/PKG-INFO", "*.egg/EGG-INFO/PKG-INFO", "*.egg-info"):
                files += [file for file in index.parent.parent.glob(f"{site}/{name}") if file.is_file()]
    return sorted(files)


def main(packages: Path, wheels: Path) -> None:
    constraints = {}
    wheels.mkdir(exist_ok=True)
    for file in metadata_files(packages):
        fields = email.message_from_string(file.read_text("utf-8", "replace"))
        name = re.sub(r"[-_.]+", "-", fields.get("Name", "")).lower()
        version = fields.get("Version", "").replace("-", "_")
        if not re.fullmatch(r"[a-z0-9][a-z0-9-]*", name) or not re.fullmatch(r"[0-9][\w.+!]*", version):
            continue

        lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
        lines += [f"Provides-Extra: {extra}" for extra in fields.get_all("Provides-Extra", [])]
        lines += [f"Requires-Dist: {it}" for it in fields.get_all("Requires-Dist", []) if re.search(r";.*\bextra\b", it)]

        stem = f"{name.replace('-', '_')}-{version}"
        path = wheels / f"{stem}-py3-none-any.whl"
        with zipfile.ZipFile(path, "w") as wheel:
            for entry, text in (("METADATA", "\n".join(lines) + "\n"), ("WHEEL", WHEEL), ("RECORD", "")):
                wheel.writestr(f"{stem}.dist-info/{entry}", text)
        constraints[name] = path.resolve().as_uri()

    for name, url in constraints.items():
        print(f"{name} @ {url}")


main(*map(Path, sys.argv[1:]))
