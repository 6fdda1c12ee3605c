"""Writes container images from single programs, since none can be pulled."""

import hashlib
import io
import json
import re
import tarfile
from collections.abc import Mapping
from pathlib import Path

from commands import run

# The path in the image, and the file or its content.
Files = Mapping[str, Path | bytes]


def with_libraries(root: Path, program: str) -> Files:
    """A program of another system's file tree, and the libraries that it needs there."""
    paths = [program, *re.findall(r"/\S+", run("chroot", root, "ldd", program))]
    real = run("chroot", root, "realpath", *paths).split()
    return {path: root / file[1:] for path, file in zip(paths, real, strict=True)}


def write_image(archive: Path, name: str, files: Files, entrypoint: str) -> None:
    """The archive has Docker's format, which both containerd and podman load."""
    layer = packed({"tmp/.keep": b"", **files})
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/usr/local/bin:/usr/sbin:/bin"], "Entrypoint": [entrypoint]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    parts = {"config.json": config, "manifest.json": manifest}
    described = {file: json.dumps(part).encode() for file, part in parts.items()}
    archive.write_bytes(packed({**described, "layer.tar": layer}))


def packed(files: Files) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path, source in files.items():
            content = source.read_bytes() if isinstance(source, Path) else source
            member = tarfile.TarInfo(path.lstrip("/"))
            member.size, member.mode = len(content), 0o755
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()
