#!/usr/bin/env python3
"""Builds the packages that need no compiler: the wheel nilas-bin, and the Debian packages.

Needs Python 3.11 and binutils, and cargo-deb for the Debian packages.
With micromamba, the programs are linked against glibc 2.28 instead of this machine's.
"""

import argparse
import base64
import hashlib
import os
import pathlib
import platform
import re
import shlex
import shutil
import stat
import subprocess
import sys
import tomllib
import zipfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
TARGET = ROOT / "target"
# debian/build.sh --staged takes the stripped programs from here.
STAGED = TARGET / "staged"
PROFILES = {"nilas": "release", "nilas-server": "release", "nilas-platform": "release", "nilas-query": "release-query"}
ARCHITECTURES = {"Advanced Micro Devices X86-64": "x86_64", "AArch64": "aarch64"}
# A manylinux wheel may expect these libraries on the system.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|pthread|gcc_s)|ld-linux[-\w]*)\.so\.\d")
# The minor version of glibc in RHEL 8. Amazon Linux 2023 and RHEL 9 have 2.34.
OLDEST_GLIBC = 28
SYSROOTS = {"x86_64": "sysroot_linux-64", "aarch64": "sysroot_linux-aarch64"}
AUDITWHEEL = "auditwheel==6.8.2"


def run(*command: object, **variables: str) -> str:
    environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET), "LC_ALL": "C", **variables}
    return subprocess.check_output(list(map(str, command)), cwd=ROOT, env=environment, text=True)


def install_sysroot() -> pathlib.Path | None:
    """The oldest glibc, from conda-forge."""
    machine, prefix = platform.machine(), TARGET / f"glibc-2.{OLDEST_GLIBC}"
    if not shutil.which("micromamba") or machine not in SYSROOTS:
        print("packages.py: the packages will need this machine's glibc; for older ones, install micromamba", file=sys.stderr)
        return None
    # micromamba writes this record last.
    if not any(prefix.glob("conda-meta/sysroot_*.json")):
        source = ["--override-channels", "--channel=conda-forge", f"{SYSROOTS[machine]}=2.{OLDEST_GLIBC}"]
        run("micromamba", "create", "--yes", "--quiet", "--prefix", prefix, *source)
    return prefix / f"{machine}-conda-linux-gnu/sysroot"


def compile_programs(**variables: str) -> list[pathlib.Path]:
    programs = [f"--bin={name}" for name, profile in PROFILES.items() if profile == "release"]
    run("cargo", "build", "--locked", "--release", *programs, **variables)
    run("cargo", "build", "--locked", "--profile=release-query", "--package=nilas-query", **variables)
    return [TARGET / profile / name for name, profile in PROFILES.items()]


def compile_against(sysroot: pathlib.Path) -> list[pathlib.Path]:
    """Reuses the libraries of an ordinary release build."""
    variables = {
        "GLIBC_SYSROOT": str(sysroot),
        "RUSTC_WRAPPER": str(ROOT / "deploy/rustc-sysroot"),
        "NEXT_RUSTC_WRAPPER": os.environ.get("RUSTC_WRAPPER", ""),
    }
    if tuple(map(int, re.findall(r"\d+", platform.libc_ver()[1]))) >= (2, 38):
        # These headers rename functions such as strtol, so C code needs the old ones.
        variables["CFLAGS"] = f"{os.environ.get('CFLAGS', '')} {shlex.quote(f'--sysroot={sysroot}')}"
        variables["CC_SHELL_ESCAPED_FLAGS"] = "1"
    for _ in range(2):
        programs = compile_programs(**variables)
        too_new = [it for it in programs if not platform_tag([it]).startswith(f"manylinux_2_{OLDEST_GLIBC}_")]
        if not too_new:
            return programs
        # Cargo takes the programs of an ordinary build for up to date, until their originals are gone.
        for program in too_new:
            for original in filter(program.samefile, program.parent.glob("deps/nilas*")):
                original.unlink()
    sys.exit(f"{too_new[0]} needs more than glibc 2.{OLDEST_GLIBC}; remove custom linker flags from RUSTFLAGS and Cargo's settings")


def stage(programs: list[pathlib.Path]) -> list[pathlib.Path]:
    STAGED.mkdir(parents=True, exist_ok=True)
    for program in programs:
        run("strip", "-o", STAGED / program.name, program)
    return [STAGED / program.name for program in programs]


def platform_tag(programs: list[pathlib.Path]) -> str:
    """The oldest system that can load the programs, as PEP 600 names it, but none before OLDEST_GLIBC."""
    headers = run("readelf", "--wide", "--file-header", "--dynamic", "--version-info", *programs)
    machines = set(re.findall(r"Machine: +(.*)", headers))
    if len(machines) != 1 or not machines <= ARCHITECTURES.keys():
        sys.exit(f"the programs must all be for x86-64 or all for AArch64, but are for {sorted(machines)}")
    architecture = ARCHITECTURES[machines.pop()]
    glibc = [int(minor) for minor in re.findall(r"Name: GLIBC_2\.(\d+)", headers)]
    if "GLIBC_ABI_DT_RELR" in headers:
        glibc.append(36)
    if glibc and all(map(SYSTEM_LIBRARY.fullmatch, re.findall(r"Shared library: \[(.*)\]", headers))):
        return f"manylinux_2_{max(OLDEST_GLIBC, *glibc)}_{architecture}"
    return f"linux_{architecture}"


def add(wheel: zipfile.ZipFile, name: str, content: bytes, mode: int = 0o644) -> str:
    """Returns the file's line of RECORD. Entries have a fixed date, so the same programs give the same wheel."""
    entry = zipfile.ZipInfo(name)
    entry.external_attr = (stat.S_IFREG | mode) << 16
    wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def build_wheel(programs: list[pathlib.Path], output: pathlib.Path) -> pathlib.Path:
    """The programs are the wheel's scripts, which pip puts on the path. It has no Python code."""
    package = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
    name, tag = f"nilas_bin-{package['version']}", f"py3-none-{platform_tag(programs)}"
    documents = {
        "METADATA": f"Metadata-Version: 2.1\nName: nilas-bin\nVersion: {package['version']}\nLicense: {package['license']}\n"
        "Summary: The programs of Nilas, an Apache Iceberg lakehouse and S3 cache. Start with `nilas up`.\n",
        "WHEEL": f"Wheel-Version: 1.0\nGenerator: nilas\nRoot-Is-Purelib: false\nTag: {tag}\n",
        **{file: (ROOT / file).read_text() for file in ("LICENSE", "NOTICE")},
    }
    draft = output / f"{name}.partial"
    with zipfile.ZipFile(draft, "w") as wheel:
        record = [add(wheel, f"{name}.data/scripts/{it.name}", it.read_bytes(), 0o755) for it in programs]
        record += [add(wheel, f"{name}.dist-info/{file}", text.encode()) for file, text in documents.items()]
        record.append(f"{name}.dist-info/RECORD,,\n")
        add(wheel, f"{name}.dist-info/RECORD", "".join(record).encode())
    return draft.replace(output / f"{name}-{tag}.whl")


def audit(wheel: pathlib.Path) -> None:
    """Removes the wheel and fails, unless auditwheel confirms its tag. It also knows the versions of the other libraries."""
    venv = TARGET / "auditwheel"
    if not (venv / "bin/pip").exists():
        run(sys.executable, "-m", "venv", venv)
    run(venv / "bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", AUDITWHEEL)
    report = run(venv / "bin/python", "-m", "auditwheel", "show", wheel)
    verdict = re.search(r'following platform tag: "manylinux_2_(\d+)_', " ".join(report.split()))
    if not verdict or int(verdict[1]) > OLDEST_GLIBC:
        wheel.unlink()
        sys.exit(f"auditwheel does not confirm the wheel's tag:{report}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["wheel", "debian"], help="build just this kind")
    parser.add_argument("--programs", type=pathlib.Path, metavar="DIR", help="package these programs instead of compiling")
    parser.add_argument("--output", type=pathlib.Path, metavar="DIR", default=TARGET / "packages", help="default: target/packages")
    options = parser.parse_args()
    if not shutil.which("strip") or not shutil.which("readelf"):
        parser.error("strip or readelf is missing; install binutils")
    if options.only != "wheel" and not shutil.which("cargo-deb"):
        parser.error("cargo-deb is missing; run `cargo install cargo-deb`, or pass --only wheel")
    sysroot = None if options.programs else install_sysroot()
    if options.programs:
        programs = [options.programs.resolve() / name for name in PROFILES]
    else:
        programs = compile_against(sysroot) if sysroot else compile_programs()
    if missing := [it.name for it in programs if not it.is_file()]:
        parser.error(f"{programs[0].parent} lacks {', '.join(missing)}")

    programs, output = stage(programs), options.output.resolve()
    output.mkdir(parents=True, exist_ok=True)
    if options.only != "debian":
        wheel = build_wheel(programs, output)
        if sysroot:
            audit(wheel)
        print(wheel, flush=True)
    if options.only != "wheel":
        flags = ["--no-strip", "-Zgzip", "--compress-system", f"--output={output}/"]
        for package in ([], ["--query"], ["--platform"]):
            print(run(ROOT / "deploy/debian/build.sh", "--staged", *package, *flags), end="")


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"packages.py: {error}")
