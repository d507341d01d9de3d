"""The images that the one-node cluster imports: Nilas as the Dockerfile builds it, and the one that holds a Pod's namespaces.

Layers are not compressed, each program has its own, and Debian's is cached, so a new build of Nilas costs a few seconds.
"""

import dataclasses
import hashlib
import json
import pathlib
import tarfile
import tempfile
from collections.abc import Container
from typing import Any

from . import dockerfile, programs
from .deployment import output

OCI = "application/vnd.oci.image"
PAUSE = "localhost/pause:1"
BUSYBOX = pathlib.Path("/bin/busybox")


def base_layer() -> pathlib.Path:
    """The result of the Dockerfile's RUN instructions. The first call downloads Debian's packages."""
    scripts = dockerfile.scripts()
    layer = programs.ROOT / f"image-{hashlib.sha256(repr(scripts).encode()).hexdigest()[:12]}.tar"
    if not layer.exists():
        programs.ROOT.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=programs.ROOT) as folder:
            root = dockerfile.debian(pathlib.Path(folder, "root"))
            for script in scripts:
                dockerfile.chroot(root, script, PLATFORM="1")
            output("tar", "--create", "--numeric-owner", "--exclude=./dev/*", f"--file={root}.tar", "--directory", root, ".")
            root.with_suffix(".tar").rename(layer)
    return layer


@dataclasses.dataclass
class Archive:
    """Writes one image as an OCI archive at `path`, without the blobs whose digests are `known` to its reader."""

    path: pathlib.Path
    known: Container[str] = ()
    _files: dict[str, pathlib.Path] = dataclasses.field(default_factory=dict)

    def write_nilas(self, binaries: pathlib.Path) -> str:
        """Returns the image's name, which depends on its content."""
        stage = dict(dockerfile.instructions())
        settings = {
            "User": stage["USER"],
            "WorkingDir": stage["WORKDIR"],
            "Env": [f"PATH={dockerfile.PATH}", stage["ENV"]],
            "Entrypoint": json.loads(stage["ENTRYPOINT"]),
        }
        manifest = self._manifest([base_layer(), *(self._layer(*copy) for copy in dockerfile.copies(binaries))], settings)
        name = f"localhost/nilas:build-{manifest['digest'][-12:]}"
        self._write(name, manifest)
        return name

    def write_pause(self) -> None:
        # Like the real image, a shell reaps the orphans of a Pod that shares its process namespace.
        settings = {"User": "65535:65535", "Entrypoint": ["/busybox", "sh", "-c", "while :; do /busybox sleep 1d; done"]}
        self._write(PAUSE, self._manifest([self._layer(BUSYBOX, "busybox")], settings))

    def _layer(self, source: pathlib.Path, destination: str) -> pathlib.Path:
        layer, entry = self.path.with_name(f"{source.name}.layer"), tarfile.TarInfo(destination)
        entry.size, entry.mode = source.stat().st_size, 0o755
        with tarfile.open(layer, "w") as tar, source.open("rb") as content:
            tar.addfile(entry, content)
        return layer

    def _manifest(self, layers: list[pathlib.Path], settings: dict[str, Any]) -> dict[str, Any]:
        blobs = [self._blob("layer.v1.tar", layer) for layer in layers]
        root = {"type": "layers", "diff_ids": [blob["digest"] for blob in blobs]}
        architecture = output("dpkg", "--print-architecture").strip()
        config = self._json("config", {"architecture": architecture, "os": "linux", "config": settings, "rootfs": root})
        manifest = {"schemaVersion": 2, "config": self._blob("config.v1+json", config), "layers": blobs}
        return self._blob("manifest.v1+json", self._json("manifest", manifest))

    def _blob(self, kind: str, path: pathlib.Path) -> dict[str, Any]:
        with path.open("rb") as content:
            digest = hashlib.file_digest(content, "sha256").hexdigest()
        if f"sha256:{digest}" not in self.known:
            self._files[f"blobs/sha256/{digest}"] = path
        return {"mediaType": f"{OCI}.{kind}", "digest": f"sha256:{digest}", "size": path.stat().st_size}

    def _json(self, name: str, document: object) -> pathlib.Path:
        path = self.path.with_name(name)
        path.write_text(json.dumps(document))
        return path

    def _write(self, name: str, manifest: dict[str, Any]) -> None:
        index = {"schemaVersion": 2, "manifests": [manifest | {"annotations": {"io.containerd.image.name": name}}]}
        self._files["index.json"] = self._json("index", index)
        self._files["oci-layout"] = self._json("layout", {"imageLayoutVersion": "1.0.0"})
        with tarfile.open(self.path, "w") as tar:
            for entry, path in self._files.items():
                tar.add(path, entry)
