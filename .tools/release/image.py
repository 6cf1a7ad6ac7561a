"""Turns a root file system into a container image, without a container engine: image.py ROOT ARCHITECTURE VERSION OUT

The output is an OCI image layout in a tar file (https://github.com/opencontainers/image-spec/blob/v1.1.0/image-layout.md).
It also has the manifest.json that `docker load` needs. The same files and SOURCE_DATE_EPOCH give the same bytes.
"""

import gzip
import hashlib
import io
import json
import os
import sys
import tarfile
import time
from pathlib import Path

USER_ID = 10001
HOME = "/data"
MEDIA_TYPE = "application/vnd.oci.image."
CREATED_S = int(os.environ["SOURCE_DATE_EPOCH"])


def add_user(root):
    (root / HOME[1:]).mkdir(mode=0o700)
    (root / "etc/passwd").write_text(f"root:x:0:0::/root:/bin/sh\nmesh30k:x:{USER_ID}:{USER_ID}::{HOME}:/bin/sh\n")
    (root / "etc/group").write_text(f"root:x:0:\nmesh30k:x:{USER_ID}:\n")


def layer_of(root):
    def normalise(entry):
        entry.uid = entry.gid = USER_ID if entry.name == f".{HOME}" else 0
        entry.uname = entry.gname = ""
        entry.mtime = CREATED_S
        return entry

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add(root, ".", filter=normalise)
    return layer.getvalue()


def digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def blob_path(descriptor):
    return "blobs/" + descriptor["digest"].replace(":", "/")


def encode(document):
    return json.dumps(document).encode()


def configuration(layer, platform, version):
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(CREATED_S))
    defaults = {
        "User": f"{USER_ID}:{USER_ID}",
        "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", f"HOME={HOME}"],
        "Entrypoint": ["/usr/local/bin/mesh30k"],
        "Cmd": ["join"],
        "WorkingDir": HOME,
        "Volumes": {HOME: {}},
        "ExposedPorts": {"7430/tcp": {}},
        "Labels": {"org.opencontainers.image.title": "mesh30k", "org.opencontainers.image.version": version},
    }
    rootfs = {"type": "layers", "diff_ids": [digest(layer)]}
    return platform | {"created": created, "config": defaults, "rootfs": rootfs, "history": [{"created": created}]}


def image_files(layer, architecture, version):
    """Returns the content of each file in the image's archive, by path."""
    files = {"oci-layout": encode({"imageLayoutVersion": "1.0.0"})}

    def add_blob(kind, content):
        descriptor = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        files[blob_path(descriptor)] = content
        return descriptor

    platform = {"architecture": architecture, "os": "linux"}
    tag = f"mesh30k:{version}"
    config = add_blob("config.v1+json", encode(configuration(layer, platform, version)))
    packed = add_blob("layer.v1.tar+gzip", gzip.compress(layer, compresslevel=6, mtime=0))
    manifest = {"schemaVersion": 2, "mediaType": MEDIA_TYPE + "manifest.v1+json", "config": config, "layers": [packed]}
    names = {"io.containerd.image.name": f"docker.io/library/{tag}", "org.opencontainers.image.ref.name": version}
    entry = add_blob("manifest.v1+json", encode(manifest)) | {"platform": platform, "annotations": names}
    files["index.json"] = encode({"schemaVersion": 2, "mediaType": MEDIA_TYPE + "index.v1+json", "manifests": [entry]})
    files["manifest.json"] = encode([{"Config": blob_path(config), "RepoTags": [tag], "Layers": [blob_path(packed)]}])
    return files


def write_archive(files, path):
    with tarfile.open(path, "w") as tar:
        for name, content in sorted(files.items()):
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mtime = CREATED_S
            tar.addfile(entry, io.BytesIO(content))


def main(root, architecture, version, out):
    add_user(Path(root))
    write_archive(image_files(layer_of(root), architecture, version), out)


if __name__ == "__main__":
    main(*sys.argv[1:])
