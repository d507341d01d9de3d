"""The quickstart outside the checkout, from the wheel, the Debian packages, the image and a git URL; and the workflows.

All four share the release build in target/, so Cargo compiles again only what a source's path or features change.
"""

import itertools
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys

import duckdb_extensions
import pytest

from lakehouse import dockerfile, programs
from lakehouse.cli import environment
from lakehouse.deployment import DEPLOY, output, tool
from lakehouse.docs import page
from lakehouse.recorder import REPOSITORY
from lakehouse.up import FREE_PORTS

pytestmark = [pytest.mark.long, pytest.mark.timeout(14400)]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="debootstrap needs root")

TARGET = REPOSITORY / "target"
RUST_IMAGE, DEBIAN_IMAGE = re.findall(r"(?m)^FROM (\S+)", (REPOSITORY / "Dockerfile").read_text())
IN_CHROOT = ["--isolation=chroot", "--network=host"]


def follow_quickstart(folder, path, enter=()):
    """Pastes the page into a shell that the command `enter` starts. DuckDB runs beside it, in `folder`."""
    for extension in ("httpfs", "avro", "iceberg"):
        duckdb_extensions.import_extension(extension)
    (folder / "lake").mkdir()
    variables = [f"{name}={value}" for name, value in environment(PATH=path, **FREE_PORTS).items()]
    command = [*enter, "env", "-i", *variables, "sh", "-e"]
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shell:

        def paste(code):
            print(f"{code}\necho END", file=shell.stdin, flush=True)
            return "".join(itertools.takewhile(lambda line: line != "END\n", shell.stdout))

        printed = paste("mkdir quickstart; cd quickstart; trap 'kill $!; wait $!' EXIT")
        for block in page.examples(page.read("docs/QUICKSTART.md")):
            if "file" in block.markers:
                paste(f"printf %s {shlex.quote(block.code)} >{block.markers['file']}")
            elif "output" in block.markers:
                assert block.code in printed
            elif block.language == "python":
                (folder / "lake/connect.sql").write_text(paste("cat lake/connect.sql"))
                output(sys.executable, "-c", block.code, cwd=folder)
            else:
                printed = paste(block.code)
        paste("trap - EXIT; wait $!")
    assert shell.returncode == 0


@pytest.fixture(scope="module")
def commit():
    """For the programs' version. Builds that name it differently cannot share the programs."""
    return output("git", "rev-parse", "--short=12", "HEAD", cwd=REPOSITORY).strip()


@pytest.fixture(scope="module")
def wheel(commit, tmp_path_factory):
    """Makes the release build. packages.py checks the wheel with auditwheel."""
    if not shutil.which("micromamba"):
        pytest.skip("install micromamba, which supplies glibc 2.28")
    command = [sys.executable, DEPLOY / "packages.py", "--only=wheel", "--output", tmp_path_factory.mktemp("wheel")]
    return output(*command, env=os.environ | {"BUILD_COMMIT": commit}).strip()


@pytest.fixture(scope="module")
def installed(wheel, tmp_path_factory):
    """The directory with the wheel's programs."""
    venv = tmp_path_factory.mktemp("venv")
    output(sys.executable, "-m", "venv", venv)
    output(venv / "bin/python", "-m", "pip", "install", "--no-index", wheel)
    return venv / "bin"


@pytest.fixture
def buildah(tmp_path):
    """The command, with a storage of its own, in which a tree from debootstrap is Debian's image."""
    command = [tool("buildah"), "--storage-driver=vfs", f"--root={tmp_path}/storage", f"--runroot={tmp_path}/run"]
    root = dockerfile.debian(tmp_path / "debian")
    dockerfile.chroot(root, dockerfile.SLIM)
    output(*command, "from", "--name=base", "scratch")
    output(*command, "copy", "base", root, "/")
    output(*command, "config", f"--env=PATH={dockerfile.PATH}", "--env=DEBIAN_FRONTEND=noninteractive", "base")
    output(*command, "commit", "base", DEBIAN_IMAGE)
    return command


def test_the_workflows_pass_actionlint():
    output(tool("actionlint"), *REPOSITORY.glob(".github/workflows/*"), cwd=REPOSITORY)


def test_the_quickstart_works_from_the_wheel(wheel, installed, tmp_path):
    assert "-manylinux_2_28_" in wheel
    assert "; release;" in output(installed / "nilas", "--version")
    follow_quickstart(tmp_path, f"{installed}:/usr/bin:/bin")


@needs_root
def test_the_quickstart_works_from_the_debian_packages(installed, buildah, tmp_path):
    variables = os.environ | {"PATH": f"{os.environ['PATH']}:{programs.ROOT}/cargo-deb/bin"}
    if not shutil.which("cargo-deb", path=variables["PATH"]):
        output("cargo", "install", "--locked", "--debug", "--root", programs.ROOT / "cargo-deb", "cargo-deb")
    packages = tmp_path / "packages"
    output(sys.executable, DEPLOY / "packages.py", "--only=debian", "--programs", installed, "--output", packages, env=variables)
    output(*buildah, "copy", "base", packages, "/packages")
    install = "apt-get update; apt-get install --yes --no-install-recommends /packages/*.deb"
    output(*buildah, "run", *IN_CHROOT, "base", "sh", "-ec", install)
    follow_quickstart(tmp_path, dockerfile.PATH, [*buildah, "run", *IN_CHROOT, "--user=nobody", "--workingdir=/tmp", "base"])


@needs_root
@pytest.mark.usefixtures("wheel")
def test_the_quickstart_works_in_the_image(buildah, commit, tmp_path):
    """Builds both stages. Rust's image is Debian's, with this machine's toolchain and crates mounted."""
    toolchain = output("rustc", "--print=sysroot").strip()
    cargo_home = os.environ.get("CARGO_HOME", pathlib.Path.home() / ".cargo")
    variables = {
        "PATH": f"{toolchain}/bin:{dockerfile.PATH}",
        "CARGO_HOME": cargo_home,
        "CARGO_NET_OFFLINE": "true",
        # Only intermediate files go here. The programs land where the Dockerfile expects them.
        "CARGO_BUILD_BUILD_DIR": TARGET,
    }
    output(*buildah, "config", *(f"--env={name}={value}" for name, value in variables.items()), "base")
    output(*buildah, "commit", "--rm", "base", RUST_IMAGE)
    # Cargo records sources outside a crate's folder by their absolute paths, and compiles again if they are missing.
    volumes = [f"--volume={path}:{path}" for path in (toolchain, cargo_home, REPOSITORY)]
    flags = ["--pull-never", "--format=docker", "--build-arg=QUERY=1", "--build-arg=PLATFORM=1", "--tag=nilas"]
    output(*buildah, "build", *IN_CHROOT, *volumes, *flags, f"--build-arg=BUILD_COMMIT={commit}", REPOSITORY)
    output(*buildah, "from", "--pull-never", "--name=lake", "nilas")
    enter = [*buildah, "run", *IN_CHROOT, "lake"]
    assert output(*enter, "id", "-u") == "10001\n"
    follow_quickstart(tmp_path, dockerfile.PATH, enter)


@pytest.mark.usefixtures("wheel")
def test_the_quickstart_works_from_a_git_url(commit, tmp_path):
    # Under the same URL, Cargo would take the crates of an earlier commit for up to date.
    clone = tmp_path / commit
    output("git", "clone", "--bare", REPOSITORY, clone)
    variables = {"REPOSITORY_URL": clone.as_uri(), "CARGO_TARGET_DIR": str(TARGET), "CARGO_INSTALL_ROOT": str(tmp_path)}
    for command in page.install_commands():
        output("sh", "-c", command, cwd=tmp_path, env=os.environ | variables)
    follow_quickstart(tmp_path, f"{tmp_path}/bin:/usr/bin:/bin")
