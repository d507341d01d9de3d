"""Builds container images from this machine's programs, and serves them from a registry on loopback."""

import contextlib
import dataclasses
import functools
import gzip
import hashlib
import io
import json
import os
import pathlib
import re
import subprocess
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from . import programs
from .process import Child, accepts, free_ports

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
OCI = "application/vnd.oci.image"
UNUSED_PYTHON = re.compile(r"/(config-[^/]*|distutils|ensurepip|lib2to3|pydoc_data|test|unittest|sitecustomize\.py)$")


@dataclasses.dataclass
class Link:
    """A symbolic link in an image."""

    target: str


# Text that starts with `#!` is executable. A path is a file or directory of this machine.
Files = Mapping[str, str | Link | pathlib.Path]


def skopeo(*arguments: object) -> bytes:
    return subprocess.check_output([programs.debian("skopeo"), *map(str, arguments)])


def with_libraries(*paths: pathlib.Path) -> Files:
    """Programs of this machine and their shared libraries."""
    listed = subprocess.run(["ldd", *paths], env={}, capture_output=True, text=True, check=False).stdout
    return {str(path): pathlib.Path(path).resolve() for path in [*paths, *re.findall(r"(/\S+) \(0x", listed)]}


def build(
    directory: pathlib.Path,
    files: Files | None = None,
    command: Sequence[str] | None = None,
    *,
    entrypoint: Sequence[str] | None = None,
    environment: Mapping[str, str] | None = None,
    workdir: str = "",
    user: str = "",
    stop_signal: str = "",
    python: bool = False,
    architectures: Sequence[str] = (ARCHITECTURE,),
) -> str:
    """Writes an OCI layout with BusyBox and `files`, and returns its reference. Several architectures make an index."""
    for tool in ("skopeo", "umoci"):
        programs.debian(tool)
    (directory / "blobs/sha256").mkdir(parents=True, exist_ok=True)
    contents = [_base_layer(python), _layer(files or {})]
    layers = [_store(directory, "layer.v1.tar+gzip", compressed) for compressed, _ in contents]
    variables = [f"{name}={value}" for name, value in (environment or {}).items()]
    process = {"Entrypoint": entrypoint, "Cmd": command, "Env": variables, "WorkingDir": workdir, "User": user}
    root = {"type": "layers", "diff_ids": [diff_id for _, diff_id in contents]}
    manifests = []
    for architecture in architectures:
        platform = {"os": "linux", "architecture": architecture}
        config = _store(directory, "config.v1+json", {**platform, "config": process | {"StopSignal": stop_signal}, "rootfs": root})
        manifest = _store(directory, "manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": layers})
        manifests.append(manifest | {"platform": platform})
    top = _store(directory, "index.v1+json", {"schemaVersion": 2, "manifests": manifests}) if manifests[1:] else manifests[0]
    top["annotations"] = {"org.opencontainers.image.ref.name": "latest"}
    (directory / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [top]}))
    (directory / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    return f"oci:{directory}:latest"


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _store(directory: pathlib.Path, kind: str, value: Any) -> dict[str, Any]:
    content = value if isinstance(value, bytes) else json.dumps(value).encode()
    (directory / "blobs" / digest(content).replace(":", "/")).write_bytes(content)
    return {"mediaType": f"{OCI}.{kind}", "digest": digest(content), "size": len(content)}


def _layer(files: Files) -> tuple[bytes, str]:
    """The compressed archive, and the digest of the plain one."""
    archive = _archive(files)
    return gzip.compress(archive, compresslevel=1, mtime=0), digest(archive)


@functools.cache
def _base_layer(python: bool) -> tuple[bytes, str]:
    return _layer({**_busybox(), **(_python() if python else {})})


def _busybox() -> Files:
    program = pathlib.Path(programs.debian("busybox", "busybox-static"))
    applets = subprocess.check_output([program, "--list"], text=True).split()
    return {f"/bin/{name}": Link(str(program)) for name in applets} | dict(with_libraries(program))


def _python() -> Files:
    program = programs.debian_file(pathlib.Path("/usr/bin/python3"), "python3")
    library = pathlib.Path("/usr/lib") / program.resolve().name
    return {str(library): library, **with_libraries(program)}


def _archive(files: Files) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name.lstrip("/"))
            if isinstance(content, pathlib.Path):
                tar.add(content, entry.name, filter=lambda it: None if UNUSED_PYTHON.search(it.name) else it)
            elif isinstance(content, Link):
                entry.type, entry.linkname = tarfile.SYMTYPE, content.target
                tar.addfile(entry)
            else:
                entry.size, entry.mode = len(content.encode()), 0o755 if content.startswith("#!") else 0o644
                tar.addfile(entry, io.BytesIO(content.encode()))
    return buffer.getvalue()


@dataclasses.dataclass
class Registry:
    address: str

    def push(self, image: str, name: str, *options: str) -> str:
        """Returns the image's reference in this registry. `options` are those of `skopeo copy`."""
        skopeo("copy", "--quiet", "--all", "--dest-tls-verify=false", *options, image, f"docker://{self.address}/{name}")
        return f"{self.address}/{name}"


@contextlib.contextmanager
def registry(directory: pathlib.Path, htpasswd: str | None = None) -> Iterator[Registry]:
    """A registry without TLS. With a line of an `htpasswd` file, only that user has access."""
    [port] = free_ports(1)
    directory.mkdir(parents=True, exist_ok=True)
    storage = {"filesystem": {"rootdirectory": str(directory / "registry")}}
    settings = {"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}
    if htpasswd:
        (directory / "htpasswd").write_text(htpasswd)
        settings["auth"] = {"htpasswd": {"realm": "tests", "path": str(directory / "htpasswd")}}
    (directory / "registry.yaml").write_text(json.dumps(settings))
    command = [programs.debian("docker-registry"), "serve", directory / "registry.yaml"]
    with Child("registry", command, directory / "registry.log", {"PATH": os.defpath}, lambda: accepts(port)):
        yield Registry(f"127.0.0.1:{port}")
