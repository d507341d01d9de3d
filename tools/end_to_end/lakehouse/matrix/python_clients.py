"""The matrix's operations with the clients from PyPI; driver.py describes the protocol.

A script, which imports only the client that it runs. Clients' own caches are off.
"""

import base64
import contextlib
import datetime
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import traceback
from pathlib import Path

NAME, BUCKET, SETTINGS = sys.argv[1:]
PART_BYTES = 5 << 20


def url(key):
    return f"s3://{BUCKET}/{key}"


def path(key):
    return f"{BUCKET}/{key}"


def keys_of(paths):
    return [each.partition(f"{BUCKET}/")[2] for each in paths]


def run(*command):
    done = subprocess.run([*map(str, command)], stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode:
        raise RuntimeError(done.stderr.decode())
    return done.stdout


class Library:
    """Runs the settings; the names that they define become attributes."""

    def __init__(self):
        self.bucket = BUCKET
        exec(SETTINGS, vars(self))


class S3Api:
    """Clients that expose S3's own operations, through `api`, `put` and `get`."""

    def put_if_absent(self, key, file):
        self.put(key, file, IfNoneMatch="*")

    def put_checksum(self, key, file):
        self.put(key, file, ChecksumAlgorithm="SHA256")

    def get_range(self, key, file, start, end):
        self.get(key, file, Range=f"bytes={start}-{end - 1}")

    def get_checksum(self, key, file):
        return self.get(key, file, ChecksumMode="ENABLED")

    def list(self, prefix):
        return [each["Key"] for each in self.api("list_objects_v2", Prefix=prefix)["Contents"]]

    def copy(self, key, to):
        self.api("copy_object", Key=to, CopySource=path(key))

    def delete(self, key):
        self.api("delete_object", Key=key)


class Boto3(Library, S3Api):
    def api(self, operation, **parameters):
        return getattr(self.s3, operation)(Bucket=BUCKET, **parameters)

    def put(self, key, file, **options):
        self.api("put_object", Key=key, Body=file.read_bytes(), **options)

    def put_multipart(self, key, file):
        self.s3.upload_file(file, BUCKET, key)

    def get(self, key, file, **options):
        response = self.api("get_object", Key=key, **options)
        file.write_bytes(response["Body"].read())
        return response.get("ChecksumSHA256")

    def presign(self, key):
        return self.s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})


class AwsCli(S3Api):
    def aws(self, *arguments):
        """The `aws` command's entry point, called here to save a second of imports each time."""
        from awscli.clidriver import create_clidriver

        output, errors = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
            if create_clidriver().main([*map(str, arguments)]):
                raise RuntimeError(errors.getvalue())
        return output.getvalue()

    def api(self, operation, *arguments, **parameters):
        flags = [f"-{re.sub('(?=[A-Z])', '-', name).lower()}={value}" for name, value in parameters.items()]
        command = operation.replace("_", "-")
        return json.loads(self.aws("s3api", command, f"--bucket={BUCKET}", *flags, *arguments) or "{}")

    def put(self, key, file, **options):
        self.api("put_object", Key=key, Body=file, **options)

    def put_multipart(self, key, file):
        self.aws("s3", "cp", "--only-show-errors", file, url(key))

    def get(self, key, file, **options):
        return self.api("get_object", file, Key=key, **options).get("ChecksumSHA256")

    def presign(self, key):
        return self.aws("s3", "presign", url(key)).strip()


class Obstore(Library):
    def put(self, key, file):
        self.store.put(key, file)

    put_multipart = put

    def put_if_absent(self, key, file):
        self.store.put(key, file, mode="create")

    def put_checksum(self, key, file):
        config = {**self.store.config, "checksum_algorithm": "SHA256"}
        self.S3Store(config=config, client_options=self.store.client_options).put(key, file)

    def get(self, key, file):
        file.write_bytes(self.store.get(key).bytes())

    def get_range(self, key, file, start, end):
        file.write_bytes(self.store.get_range(key, start=start, end=end))

    def list(self, prefix):
        return [each["path"] for each in self.store.list(prefix).collect()]

    def copy(self, key, to):
        self.store.copy(key, to)

    def delete(self, key):
        self.store.delete(key)

    def presign(self, key):
        import obstore

        return obstore.sign(self.store, "GET", key, datetime.timedelta(minutes=10))


class Streams(Library):
    """Clients with file objects, from `create` and `open`."""

    def put(self, key, file):
        with self.create(key) as stream:
            stream.write(file.read_bytes())

    put_multipart = put

    def get(self, key, file):
        with self.open(key) as stream:
            file.write_bytes(stream.read())

    def get_range(self, key, file, start, end):
        with self.open(key) as stream:
            stream.seek(start)
            file.write_bytes(stream.read(end - start))


class PyArrow(Streams):
    def create(self, key):
        return self.fs.open_output_stream(path(key))

    def open(self, key):
        return self.fs.open_input_file(path(key))

    def list(self, prefix):
        return keys_of(each.path for each in self.fs.get_file_info(self.pyarrow.fs.FileSelector(path(prefix))))

    def copy(self, key, to):
        self.fs.copy_file(path(key), path(to))

    def delete(self, key):
        self.fs.delete_file(path(key))


class PyIceberg(Streams):
    def __init__(self):
        import pyiceberg.io

        super().__init__()
        self.io = pyiceberg.io.load_file_io(self.properties, url(""))

    def create(self, key):
        return self.io.new_output(url(key)).create(overwrite=True)

    def open(self, key):
        return self.io.new_input(url(key)).open()

    def delete(self, key):
        self.io.delete(url(key))


class S3fs(Streams):
    def create(self, key):
        return self.fs.open(path(key), "wb", block_size=PART_BYTES)

    def open(self, key):
        self.fs.invalidate_cache()
        return self.fs.open(path(key), cache_type="none")

    def put_if_absent(self, key, file):
        self.fs.pipe_file(path(key), file.read_bytes(), mode="create")

    def put_checksum(self, key, file):
        self.fs.pipe_file(path(key), file.read_bytes(), ChecksumAlgorithm="SHA256")

    def get_checksum(self, key, file):
        from fsspec.asyn import sync

        response = self.fs.call_s3("get_object", Bucket=BUCKET, Key=key, ChecksumMode="ENABLED")
        file.write_bytes(sync(self.fs.loop, response["Body"].read))
        return response["ChecksumSHA256"]

    def list(self, prefix):
        return keys_of(self.fs.ls(path(prefix), refresh=True))

    def copy(self, key, to):
        self.fs.cp_file(path(key), path(to))

    def delete(self, key):
        self.fs.rm(path(key))

    def presign(self, key):
        return self.fs.url(path(key))


class Minio(Library):
    def put(self, key, file, **options):
        self.client.fput_object(BUCKET, key, file, **options)

    put_multipart = put

    def put_checksum(self, key, file):
        digest = base64.b64encode(hashlib.sha256(file.read_bytes()).digest()).decode()
        self.put(key, file, metadata={"x-amz-checksum-sha256": digest})

    def get(self, key, file, **options):
        response = self.client.get_object(BUCKET, key, **options)
        file.write_bytes(response.data)
        return response.headers.get("x-amz-checksum-sha256")

    def get_range(self, key, file, start, end):
        self.get(key, file, offset=start, length=end - start)

    def get_checksum(self, key, file):
        return self.get(key, file, request_headers={"x-amz-checksum-mode": "ENABLED"})

    def list(self, prefix):
        return [each.object_name for each in self.client.list_objects(BUCKET, prefix)]

    def copy(self, key, to):
        self.client.copy_object(BUCKET, to, self.minio.commonconfig.CopySource(BUCKET, key))

    def delete(self, key):
        self.client.remove_object(BUCKET, key)

    def presign(self, key):
        return self.client.presigned_get_object(BUCKET, key)


class Rclone:
    REMOTE = f"nilas:{BUCKET}/"

    def put(self, key, file, *flags):
        run("rclone", "copyto", "--retries=1", "--no-check-dest", *flags, file, self.REMOTE + key)

    def put_multipart(self, key, file):
        self.put(key, file, "--s3-upload-cutoff=5M")

    def put_if_absent(self, key, file):
        self.put(key, file, "--header-upload=If-None-Match: *")

    def get(self, key, file, *flags):
        file.write_bytes(run("rclone", "cat", *flags, self.REMOTE + key))

    def get_range(self, key, file, start, end):
        self.get(key, file, f"--offset={start}", f"--count={end - start}")

    def list(self, prefix):
        return [prefix + each["Path"] for each in json.loads(run("rclone", "lsjson", self.REMOTE + prefix))]

    def copy(self, key, to):
        self.put(to, self.REMOTE + key)

    def delete(self, key):
        run("rclone", "deletefile", self.REMOTE + key)

    def presign(self, key):
        return run("rclone", "link", "--expire=10m", self.REMOTE + key).decode().strip()


class S5cmd:
    def put(self, key, file):
        run("s5cmd", "cp", "--raw", "--part-size=5", file, url(key))

    put_multipart = put

    def get(self, key, file):
        run("s5cmd", "cp", "--raw", "--part-size=5", url(key), file)

    def list(self, prefix):
        return keys_of(json.loads(line)["key"] for line in run("s5cmd", "--json", "ls", url(prefix)).splitlines())

    def copy(self, key, to):
        self.put(to, url(key))

    def delete(self, key):
        run("s5cmd", "rm", url(key))

    def presign(self, key):
        return run("s5cmd", "presign", url(key)).decode().strip()


class DuckDb:
    """Like the other query engines, it reads and writes rows, and its ranges are ranges of `id`."""

    def __init__(self):
        import duckdb
        import duckdb_extensions

        self.sql = duckdb.connect().execute
        duckdb_extensions.import_extension("httpfs")
        self.sql(f"LOAD httpfs; SET enable_external_file_cache = false; {SETTINGS}")

    def put(self, key, file):
        self.sql(f"COPY (FROM '{file}') TO '{url(key)}'")

    def put_multipart(self, key, file):
        # The part size is a ten-thousandth of this.
        self.sql("SET s3_uploader_max_filesize = '50GB'")
        self.put(key, file)

    def get(self, key, file, rows="true"):
        self.sql(f"COPY (FROM '{url(key)}' WHERE {rows}) TO '{file}'")

    def get_range(self, key, file, start, end):
        self.get(key, file, f"id >= {start} AND id < {end}")

    def list(self, prefix):
        return keys_of(name for (name,) in self.sql(f"FROM glob('{url(prefix)}*')").fetchall())


class Polars(Library):
    def __init__(self):
        os.environ["POLARS_UPLOAD_CHUNK_SIZE"] = str(PART_BYTES)
        super().__init__()

    def scan(self, key, **options):
        return self.polars.scan_parquet(url(key), storage_options=self.options, **options)

    def put(self, key, file, **options):
        self.polars.read_parquet(file).write_parquet(url(key), storage_options=self.options | options)

    put_multipart = put

    def put_checksum(self, key, file):
        self.put(key, file, aws_checksum_algorithm="sha256")

    def get(self, key, file):
        self.scan(key).sink_parquet(file)

    def get_range(self, key, file, start, end):
        self.scan(key).filter(self.polars.col("id").is_between(start, end - 1)).sink_parquet(file)

    def list(self, prefix):
        return keys_of(self.scan(f"{prefix}*", include_file_paths="path").collect()["path"].unique())


class ChDb(Library):
    def __init__(self):
        super().__init__()
        self.sql = self.chdb.connect().query
        self.sql("SET s3_truncate_on_insert = 1, engine_file_truncate_on_insert = 1")
        self.sql(f"SET s3_max_single_part_upload_size = {PART_BYTES}, s3_min_upload_part_size = {PART_BYTES}")

    def s3(self, key):
        return f"s3('{self.endpoint}/{path(key)}', Parquet, 'id Int64, text String')"

    def put(self, key, file):
        self.sql(f"INSERT INTO FUNCTION {self.s3(key)} SELECT * FROM file('{file}')")

    put_multipart = put

    def get(self, key, file, rows="true"):
        self.sql(f"INSERT INTO FUNCTION file('{file}') SELECT * FROM {self.s3(key)} WHERE {rows}")

    def get_range(self, key, file, start, end):
        self.get(key, file, f"id >= {start} AND id < {end}")

    def list(self, prefix):
        found = self.sql(f"SELECT DISTINCT _path FROM {self.s3(prefix + '*')}", "TSVRaw")
        return keys_of(found.bytes().decode().splitlines())

    def delete(self, key):
        self.sql(f"CREATE TABLE object (id Int64) ENGINE = S3('{self.endpoint}/{path(key)}', Parquet)")
        self.sql("TRUNCATE TABLE object")
        self.sql("DROP TABLE object")


CLIENTS = {
    "AWS CLI": AwsCli,
    "boto3": Boto3,
    "chDB": ChDb,
    "DuckDB": DuckDb,
    "MinIO Python SDK": Minio,
    "obstore": Obstore,
    "Polars": Polars,
    "PyArrow": PyArrow,
    "PyIceberg": PyIceberg,
    "rclone": Rclone,
    "s3fs": S3fs,
    "s5cmd": S5cmd,
}


def main():
    # What a client prints itself, such as a progress bar, must not get among the replies.
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    client = CLIENTS[NAME]()
    for line in sys.stdin:
        call = json.loads(line)
        if "file" in call:
            call["file"] = Path(call["file"])
        try:
            reply = {"value": getattr(client, call.pop("operation"))(**call)}
        except Exception:
            reply = {"error": traceback.format_exc()}
        print(json.dumps(reply), file=replies, flush=True)


main()
