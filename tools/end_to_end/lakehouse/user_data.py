"""Renders the Terraform module's user data and runs it below a directory. What it does to EC2 and to the machine is
printed instead."""

import base64
import hashlib
import json
import os
import shutil
import tomllib
from typing import Any

from .deployment import DEPLOY, SECRETS, Host, output, tool
from .seaweed import OBJECT_BUCKET

MODULE = DEPLOY / "terraform"
PACKAGE = "genuine"
DEFAULTS: dict[str, Any] = {"region": "us-east-1", "endpoint": "http://127.0.0.1:1", "buckets": [OBJECT_BUCKET]}
DEFAULTS |= {"memory_mib": 32768, "vcpus": 4, "storage_gb": 937, "read_only": False, "extra_config": "", "node_group": "sg-1"}
DEFAULTS |= {"dns": None, "balancer_host": "balancer.test", "catalog_proxy_ports": {}, "nbd_port": None}
MACHINE = """
for name in apt-get mkfs.xfs mount systemctl; do eval "$name() { echo $name \\$*; }"; done
lsblk() { echo '/dev/ebs Amazon Elastic Block Store'; printf '%s Amazon EC2 NVMe Instance Storage\\n' $DISKS; }
cloud-init() { echo i-1; }
aws() {
  case $1 in
    s3) printf $PACKAGE >$4 ;;
    ec2) printf 'i-2\\t127.0.0.2\\tus-east-1a\\ni-1\\t127.0.0.1\\tus-east-1b\\ni-3\\tNone\\tus-east-1c\\n' ;;
    *) cat store/$4 ;;
  esac
}
"""


class Ec2Host(Host):
    """The instance i-1 in the zone us-east-1b."""

    def render(self, secrets: dict[str, str] = SECRETS, **variables: Any) -> None:
        """`variables` are those that main.tf passes to the template."""
        defaults = {
            **DEFAULTS,
            "package": {"bucket": "b", "key": "k", "sha256": hashlib.sha256(PACKAGE.encode()).hexdigest()},
            "secret_arns": {name: name for name in secrets},
            "is_cluster": "cluster-secret" in secrets,
            "programs": {path.name: path.read_text() for path in MODULE.glob("*.py")},
        }
        self.mount("store", secrets)
        self.config = self.mount("/etc/nilas") / "nilas.toml"
        shutil.copy(MODULE / "user-data.sh.tftpl", self.root / "template")
        (self.root / "variables.json").write_text(json.dumps(defaults | variables))
        expression = 'base64encode(templatefile("template", jsondecode(file("variables.json"))))'
        rendered = output(tool("tofu"), "console", "-no-color", input=expression, cwd=self.root).splitlines()[-1]
        self._script = base64.b64decode(json.loads(rendered)).decode()

    def boot(self, disks: str = "/dev/a", package: str = PACKAGE) -> str:
        """The commands that would have changed the machine."""
        environment = {**os.environ, "DISKS": disks, "PACKAGE": package, "TMPDIR": str(self.root)}
        return output("bash", "-c", MACHINE + self.relocate(self._script), cwd=self.root, env=environment)

    def verify_units(self) -> None:
        units = self.root.glob("etc/systemd/system/*.service")
        output(tool("systemd-analyze", "systemd"), "verify", "--recursive-errors=no", *units)

    def settings(self) -> dict[str, Any]:
        return tomllib.loads(self.config.read_text())
