"""The example `website` in cli/examples, with the real aider and a scripted model. Needs uv, and downloads aider."""

import shutil
from pathlib import Path

from guides import REPOSITORY, block, paste, reader
from lab import Lab, check, same
from replay import Replay, Script

SITE = {"index.html": "<!doctype html>\n<h1>Hilltop Observatory</h1>\n", "style.css": "h1 { color: navy; }\n"}
EXAMPLE = REPOSITORY / "cli/examples/website"


def files(folder):
    """Leaves out the job's stdout, and what the assistant has put into its home."""
    paths = (path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    return {str(path): (folder / path).read_text() for path in paths if not str(path).startswith("job-")}


def assistant_builds_a_website_for_review():
    uv = shutil.which("uv")
    assert uv, "uv is not on the PATH; run .tools/uv.sh"
    with Lab() as lab:
        ana = reader(lab, "ana", programs=Path(uv).parent)
        model = Replay("coder", 7)
        model.follow(Script("".join(f"{name}\n```\n{text}```\n\n" for name, text in SITE.items())))
        lab.add("ben").attach(lab, model.url, "coder")
        ana.wait_for("coder")

        built = paste(ana, block("interactive.md", "examples/website") + "echo $task >~/task")
        brief = (EXAMPLE / "brief.txt").read_text().strip()
        assert any(brief in message["content"] for message in model.requests[0]["messages"]), model.requests
        (results,) = ana.home.glob(".local/share/mesh30k-results/*")
        assert str(results) in built.stderr, built
        same(files(results), SITE)

        model.follow(Script("Which colours do you like?"))
        failed = paste(ana, "cd website; mesh30k run --project --models -- sh build.sh coder", code=1)
        assert "the model wrote no index.html" in failed.stderr, failed

        # Without a terminal, only --overwrite gives the consent.
        apply = "cd website; task=$(cat ~/task); " + block("interactive.md", "task result $task").split("#")[0]
        paste(ana, apply, code=125)
        same(files(ana.home / "website"), files(EXAMPLE))
        paste(ana, f"{apply} --overwrite")
        same(files(ana.home / "website"), files(EXAMPLE) | SITE)


check(assistant_builds_a_website_for_review)
