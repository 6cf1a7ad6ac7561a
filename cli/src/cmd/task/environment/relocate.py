# Makes editable installs work in a job that has their sources at another path than its submitter.
#
# Their .pth files, and the finders that those import, contain absolute paths. This module runs before them, and
# processes copies of them with the job's paths.

import os
import sys


def relocate():
    # Each source directory takes two lines: its path without the first slash, and its place in the job.
    lines = os.environ.get("MESH30K_EDITABLE", "").split("\n")
    work_dir = os.environ.get("MESH30K_WORK_DIR", "")
    places = {"/" + old: os.path.normpath(os.path.join(work_dir, new)) for old, new in zip(lines[::2], lines[1::2])}
    if all(old == new for old, new in places.items()):
        return

    import re
    import site
    import tempfile

    site_dir = os.path.dirname(__file__)

    def read(name):
        with open(os.path.join(site_dir, name), encoding="utf-8", errors="surrogateescape") as file:
            return file.read()

    names = os.listdir(site_dir)
    texts = {name: read(name) for name in names if name.endswith(".pth")}
    imports = "".join(texts.values())
    texts.update({name: read(name) for name in names if name.endswith(".py") and name[:-3] in imports})

    longest_first = sorted(places, key=len, reverse=True)
    pattern = re.compile("(?<![\\w./-])(" + "|".join(map(re.escape, longest_first)) + ")(?=[/'\"]|$)", re.MULTILINE)
    moved = {name[:-3] for name, text in texts.items() if name.endswith(".py") and pattern.search(text)}
    with tempfile.TemporaryDirectory() as copies:
        for name, text in texts.items():
            if pattern.search(text) or name.endswith(".pth") and any(module in text for module in moved):
                with open(os.path.join(copies, name), "w", encoding="utf-8", errors="surrogateescape") as file:
                    file.write(pattern.sub(lambda match: places[match.group()], text))
        sys.path.insert(0, copies)
        site.addsitedir(copies)
        sys.path.remove(copies)


relocate()
