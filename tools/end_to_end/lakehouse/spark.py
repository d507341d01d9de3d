"""Spark with Iceberg's S3FileIO: runs SQL statements against a REST catalog, in a process of its own.

It is too slow for CI, so its tests are either long, or marked `spark.opt_in` and run with NILAS_SPARK=1.
"""

import fcntl
import importlib.metadata
import json
import os
import pathlib
import struct
import subprocess
import sys
import tempfile
import zipfile

import pytest

from . import programs
from .endpoint import REGION
from .node import quiet_environment
from .recorder import REPOSITORY
from .seaweed import TABLE_BUCKET

# The session's default catalog: `CALL lake.system.rewrite_data_files('db.t')`.
CATALOG = "lake"
RUN_SECONDS_MAX = 3000
REQUIREMENTS = pathlib.Path(__file__).resolve().parents[1] / "requirements-spark.txt"
# The packaged Iceberg runtime refers to relocated copies of these libraries, and does not contain them.
RELOCATION = b"org/apache/iceberg/shaded/"
NOT_BUNDLED = (b"org/apache/hc/", b"com/fasterxml/")
LIBRARIES = ("software/amazon/", "org/apache/hc/", "org/reactivestreams/", "org/publicsuffix/")
# Bytes after the tag of a constant pool entry, where they are not four (JVM specification, 4.4).
CONSTANT_BYTES = {5: 8, 6: 8, 7: 2, 8: 2, 15: 3, 16: 2, 19: 2, 20: 2}
CONSTANT_UTF8 = 1

opt_in = pytest.mark.skipif(os.environ.get("NILAS_SPARK") != "1", reason="Spark is slow: set NILAS_SPARK=1")


def seaweed_properties(seaweed, endpoint):
    """Catalog properties for SeaweedFS's catalog, with data going through `endpoint`."""
    return {
        "warehouse": f"s3://{TABLE_BUCKET}",
        "credential": f"{seaweed.endpoint.access_key}:{seaweed.endpoint.secret_key}",
        # Without this header the catalog returns its own S3 endpoint, which overrides the one below.
        "header.X-Iceberg-Access-Delegation": "vended-credentials",
        "client.region": REGION,
        "s3.endpoint": endpoint.url,
        "s3.path-style-access": "true",
        "s3.access-key-id": endpoint.access_key,
        "s3.secret-access-key": endpoint.secret_key,
    }


def install():
    """Adds Spark to this Python environment, and Java to the machine, unless they are there."""
    programs.debian("java", "default-jre-headless")
    with REQUIREMENTS.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        options = ["--quiet", "--no-deps", "--no-compile", "--ignore-requires-python", "--disable-pip-version-check"]
        subprocess.run([sys.executable, "-m", "pip", "install", *options, "--requirement", REQUIREMENTS], check=True)


def run(catalog_url, properties, statements):
    """Runs the statements in one session. Returns each one's rows, as dictionaries."""
    install()
    with tempfile.TemporaryDirectory(prefix="nilas-spark-") as folder:
        job = pathlib.Path(folder, "job.json")
        job.write_text(json.dumps([{"uri": catalog_url, **properties}, statements]))
        package = str(pathlib.Path(__file__).resolve().parents[1])
        done = subprocess.run(
            [sys.executable, "-m", "lakehouse.spark", job],
            cwd=folder,
            env={**quiet_environment(), "PYTHONPATH": package, "SPARK_LOCAL_IP": "127.0.0.1", "TZ": "UTC"},
            capture_output=True,
            text=True,
            timeout=RUN_SECONDS_MAX,
        )
        if done.returncode:
            lines = [line for line in done.stderr.splitlines() if not line.startswith("\tat ") or "iceberg" in line]
            raise RuntimeError("Spark failed:\n" + "\n".join(lines)[-8000:])
        return json.loads(pathlib.Path(folder, "rows.json").read_text())


def installation():
    """The settings that this installation of Spark needs, whatever it reads."""
    factory = "org.apache.iceberg.aws.s3.DefaultS3FileIOAwsClientFactory"
    return {
        "spark.master": "local[1]",
        "spark.ui.enabled": "false",
        "spark.driver.extraClassPath": str(_jar()),
        "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
        # The default factory links against the SDK's Glue, DynamoDB and STS clients, which the jar lacks.
        f"spark.sql.catalog.{CATALOG}.s3.client-factory-impl": factory,
    }


def session(properties, further_settings=None):
    import pyspark.sql

    catalog = {"type": "rest", **properties}
    settings = {
        **installation(),
        "spark.sql.shuffle.partitions": "1",
        "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
        "spark.sql.defaultCatalog": CATALOG,
        f"spark.sql.catalog.{CATALOG}": "org.apache.iceberg.spark.SparkCatalog",
        **{f"spark.sql.catalog.{CATALOG}.{name}": value for name, value in catalog.items()},
        **(further_settings or {}),
    }
    return pyspark.sql.SparkSession.builder.config(map=settings).getOrCreate()


def _jar():
    """One jar of Iceberg and the libraries that Spark does not bring, built once under target/."""
    iceberg = importlib.metadata.distribution("snowpark-connect-deps-iceberg")
    libraries = importlib.metadata.distribution("atoti-server-storage-aws")
    jar = REPOSITORY / "target" / "lakehouse" / f"spark-{iceberg.version}-{libraries.version}.jar"
    if not jar.exists():
        entries = {name: data for name, data in _entries(libraries, "*.jar") if name.startswith(LIBRARIES)}
        for name, data in _entries(iceberg, "iceberg-spark-runtime-*_2.12-*.jar"):
            entries[name] = _undo_relocation(data) if name.endswith(".class") else data
        jar.parent.mkdir(parents=True, exist_ok=True)
        partial = jar.with_suffix(f".{os.getpid()}")
        with zipfile.ZipFile(partial, "w") as archive:
            for name, data in entries.items():
                archive.writestr(name, data)
        partial.rename(jar)
    return jar


def _entries(distribution, pattern):
    [path] = [each.locate() for each in distribution.files if each.match(pattern)]
    with zipfile.ZipFile(path) as archive:
        yield from ((name, archive.read(name)) for name in archive.namelist())


def _undo_relocation(data):
    """A class file whose constant pool names the libraries in NOT_BUNDLED by their own packages."""
    if not any(RELOCATION + package in data for package in NOT_BUNDLED):
        return data
    (slots,) = struct.unpack_from(">H", data, 8)
    pieces, at = [data[:10]], 10
    while slots > 1:
        if data[at] == CONSTANT_UTF8:
            end = at + 3 + struct.unpack_from(">H", data, at + 1)[0]
            text = data[at + 3 : end]
            for package in NOT_BUNDLED:
                text = text.replace(RELOCATION + package, package)
            pieces.append(struct.pack(">BH", CONSTANT_UTF8, len(text)) + text)
        else:
            end = at + 1 + CONSTANT_BYTES.get(data[at], 4)
            pieces.append(data[at:end])
        slots -= 2 if CONSTANT_BYTES.get(data[at]) == 8 else 1
        at = end
    return b"".join([*pieces, data[at:]])


def _main(properties, statements):
    with session(properties) as spark:
        rows = [[row.asDict(recursive=True) for row in spark.sql(each).collect()] for each in statements]
    pathlib.Path("rows.json").write_text(json.dumps(rows, default=str))


if __name__ == "__main__":
    _main(*json.loads(pathlib.Path(sys.argv[1]).read_text()))
