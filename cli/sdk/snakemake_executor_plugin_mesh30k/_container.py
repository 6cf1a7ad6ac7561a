# Rules with `container:`. Most images have no Python, so the job runs only the rule's shell command, without Snakemake.

import copy
import os
import struct
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from snakemake.shell import shell

from mesh30k._client import Client, Json
from mesh30k._environment import run_task_command
from mesh30k._output import Output


class Images:
    """Pulls images with the command line, which has the user's registry logins. A workflow resolves each tag once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._pulled: dict[str, Json] = {}

    def get(self, url: str) -> Json:
        """Returns the output of `mesh30k task pull`, for an image that the node has now."""
        image = self._pulled.get(url)
        if image is None:
            image = pull(url)
        elif self._client.post("/v1/blob-uploads", {"blobs": [image["environment"]["lock"], *image["layers"]]})["blobs"]:
            image = pull(image["pinned"])
        self._pulled[url] = image
        return image


def pull(url: str) -> Json:
    if url.endswith((".sif", ".simg")):
        raise ValueError(f"cannot run the Apptainer image {url}; use docker://NAME, or a .tar file from `docker save`")
    return run_task_command("pull", "--", url)


def check_supported(job: Any, uses_conda: bool) -> None:
    """Refuses what only Snakemake itself could do on the host."""
    if job.is_group():
        raise ValueError(f"the group {job.name} has a rule with `container:`; take that rule out of the group")
    files = [*job.input, *job.output, *job.log]
    features = {
        "a directive other than `shell:`": not job.is_shell,
        "`conda:`": uses_conda and job.conda_env_spec,
        "`benchmark:`": job.benchmark,
        "a storage plugin": any(file.is_storage for file in files),
        "`update()`": any(file.flags.get("update") for file in job.output),
        "an absolute input": any(map(os.path.isabs, job.input)),
    }
    for feature, is_used in features.items():
        if is_used:
            raise ValueError(f"rule {job.name} cannot use `container:` with {feature}; change it, or make it a local rule")


def command_line(job: Any) -> list[str]:
    """Returns the shell and its arguments. As with Apptainer, the shell is the image's, and no entrypoint runs."""
    executable = job.resources.get("shell_exec") or shell.get_executable() or "sh"
    prefix = shell._get_process_prefix(executable)
    script = f"{prefix} {job.shellcmd} {shell._process_suffix}"
    return [os.path.basename(executable), "-c", script]


@contextmanager
def as_workflow_output(output: Output, place: Callable[[str], str | None]) -> Iterator[Output]:
    """Yields `output` with an archive that has each path at its `place` below `files/`, as `mesh30k task unpack` expects."""

    def placed(names: Iterable[str]) -> list[tuple[str, str]]:
        return sorted((path, name) for name in names if (path := place(name)))

    files = placed(output.files)
    index = b"".join([
        # Exit code 0, and empty streams.
        bytes(2 + 8 + 8),
        encode_list(encode_path(path) + struct.pack("<Q", output.files[name].size) for path, name in files),
        encode_list(encode_path(path) for path, name in files if name in output.executables),
        encode_list([]),
        encode_list(encode_path(path) for path, _ in placed(output.directories)),
        encode_list([]),
    ])

    renamed = copy.copy(output)
    renamed.files = {f"files/{path}": output.files[name] for path, name in files}
    with tempfile.TemporaryFile() as renamed.archive:
        renamed.archive.write(struct.pack("<I", len(index)) + index)
        for _, name in files:
            renamed.archive.writelines(output.files[name].chunks())
        yield renamed


def encode_path(name: str) -> bytes:
    encoded = f"files/{name}".encode()
    return struct.pack("<I", len(encoded)) + encoded


def encode_list(items: Iterable[bytes]) -> bytes:
    encoded = list(items)
    return struct.pack("<I", len(encoded)) + b"".join(encoded)
