"""What a key has obtained ends with the key, in every process."""

from lakehouse import cli
from lakehouse.cluster import wait_until
from lakehouse.origins import error_code
from lakehouse.platform import Lake
from lakehouse.rest import Namespace, succeeded
from lakehouse.scoped import READ_WRITE, Scoped

CHANGES = {
    "revoked": [["revoke", "revoked"]],
    "rotated": [["rotate", "rotated"]],
    "replaced": [["revoke", "replaced"], ["create", "--access-key=replaced"]],
    "kept": [],
}


def test_vended_credentials_end_with_their_key(tmp_path):
    def credential(*arguments):
        return cli.nilas_json("credential", *arguments, "--file", tmp_path / "keys.toml")

    def outcomes(scoped):
        s3 = scoped.boto3(lake.endpoint.url)
        return [
            error_code(s3.get_object, Bucket="lake", Key=metadata),
            error_code(s3.put_object, Bucket="lake", Key=f"{metadata}.copy"),
            space.request("GET", "tables/t", credential=scoped.bearer).status,
            lake.query.request("POST", "/v1/query", {"sql": f"SELECT * FROM {space.name}.t"}, credential=scoped.bearer).status,
        ]

    secrets = {name: credential("create", f"--access-key={name}")["secret_key"] for name in CHANGES}
    with Lake(tmp_path, {"auth.credentials_file": tmp_path / "keys.toml"}) as lake:
        space = Namespace(lake.platform)
        metadata = succeeded(space.create("t"))["metadata-location"].removeprefix("s3://lake/")
        vended = {}
        for name, secret in secrets.items():
            first = Scoped.vended(succeeded(space.request("GET", "tables/t", credential=(name, secret))))
            # Vended credentials can load their table, and get further ones.
            vended[name] = Scoped.vended(succeeded(space.request("GET", "tables/t", credential=first.bearer)))
            assert outcomes(vended[name]) == [None, None, 200, 200]
        # Release 0.3.0 named the key, but not its secret.
        without_parent = Scoped.issue(("lake", metadata.partition("metadata/")[0], READ_WRITE), subject="key:kept")
        assert outcomes(without_parent) == ["AccessDenied", "AccessDenied", 401, 401]
        for commands in CHANGES.values():
            for arguments in commands:
                credential(*arguments)
        expected = {name: ["AccessDenied", "AccessDenied", 401, 401] for name in CHANGES} | {"kept": [None, None, 200, 200]}
        seen = {}

        def have_ended():
            seen.update({name: outcomes(scoped) for name, scoped in vended.items()})
            return seen == expected

        wait_until(have_ended, lambda: f"{seen}")
