"""The three Debian packages in a virtual machine with systemd and cgroup v2.

Opt-in, as root: NILAS_PACKAGING=1. It needs cargo-deb.
"""

import os
import sys

import pytest

from lakehouse import containers, criu, dockerfile, images, virtual_machine
from lakehouse.deployment import DEPLOY, output
from lakehouse.dockerfile import chroot
from lakehouse.recorder import BINARIES
from lakehouse.up import readme_example

pytestmark = [pytest.mark.skipif(not os.environ.get("NILAS_PACKAGING"), reason="set NILAS_PACKAGING=1"), pytest.mark.timeout(3600)]

# The services take over the configuration that `nilas up` wrote for an ordinary user.
SCRIPT = r"""
cd /tmp
runuser -u nobody -- sh -ex /first-steps.sh | grep -E '^Oslo +9$'
sed '/^secrets_path/d; s/"auto"/"required"/; s,^path = "platform",path = "/var/lib/nilas-platform",' lake/nilas.toml >/etc/nilas/nilas.toml
install --directory --owner=nilas /var/lib/nilas
cp -r lake/data /var/lib/nilas && chown -R nilas /var/lib/nilas
systemctl enable --now nilas nilas-query nilas-platform
trap 'journalctl --no-pager -u nilas-platform; nilas logs counter' EXIT
. ./variables
until nilas sql 'SELECT * FROM shop.coffee'; do sleep 0.5; done
mkdir worker
printf 'name = "hello"\nkind = "worker"\nmain = "main"\nattempts = 1\n' >worker/deployment.toml
printf '#!/bin/sh\ntest ! -e /etc/nilas/nilas.toml\n' >worker/main && chmod +x worker/main
# On a slow emulator, the first start of Postgres outlasts a request.
until nilas deploy worker; do sleep 1; done
nilas run hello --wait
nilas db create app --cpu 1.5
psql "$(nilas db url app)" -c 'CREATE TABLE kept AS SELECT 7'
grep -x 150 /sys/fs/cgroup/system.slice/nilas-platform.service/nilas-*/cpu.weight
nilas db alter app --cpu 1
mkdir site
printf 'name = "site"\nkind = "container"\nimage = "%s"\npublic = true\n' "$(cat /image-name)" >site/deployment.toml
nilas deploy site
curl -sS --fail-with-body http://site.localhost:9005/page | grep served

deploy() {
    printf 'name = "counter"\nkind = "container"\nmain = "server.py"\npublic = true\nshape = "stateful"\nidle = "1s"\nmemory = "%s"\n' \
        "$1" >/counter/deployment.toml
    nilas deploy /counter
}
count() { curl -sS "http://counter.localhost:9005$1" | jq .count; }
await_state() {
    until curl -sS -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$NILAS_PLATFORM_ENDPOINT/v1/containers" |
        jq -r '.containers[].state' | grep -E 'frozen|snapshot' >state; do sleep 1; done
    grep "$1" state
}
deploy 64MiB
test "$(count /allocate/100)" = null
until nilas logs counter | grep 'it was killed'; do sleep 1; done
test "$(count /)" = 1
await_state frozen
deploy 256MiB
test "$(count /allocate/100)" = 2

for action in restart 'kill --kill-whom=main --signal=KILL'; do
    await_state frozen
    systemctl $action nilas-platform
    until url=$(nilas db url app); do sleep 0.5; done
    test "$(psql "$url" -Atc 'TABLE kept')" = 7
    test "$(count /)" = 1
done
await_state frozen
systemctl stop nilas-platform nilas-query nilas
test ! -e /sys/fs/cgroup/system.slice/nilas-platform.service

# Root takes snapshots, also of code that runs as another user.
PATH=/opt/criu/bin:$PATH nilas up second &
eval "$(nilas env second)"
deploy 64MiB
test "$(count /)" = 1
await_state snapshot
deploy 256MiB
test "$(count /allocate/100)" = 2
await_state snapshot
test -z "$(find /sys/fs/cgroup -name 'nilas-*')"
test "$(count /)" = 3
test "$(count /allocate/300)" = null
nilas db create app
test "$(psql "$(nilas db url app)" -Atc 'SELECT 7')" = 7
"""


def test_the_packages_run_a_worker_a_database_and_containers_within_their_limits(tmp_path):
    root = dockerfile.debian(tmp_path / "debian")
    output(sys.executable, DEPLOY / "packages.py", "--only=debian", "--programs", BINARIES, "--output", root)
    chroot(root, dockerfile.SLIM)
    chroot(root, f"apt-get update; apt-get install --yes --no-install-recommends /nilas*.deb curl jq python3 {virtual_machine.PACKAGES}")
    (root / "first-steps.sh").write_text(f"trap 'kill $!; wait $!' EXIT\n{readme_example()}nilas env lake >variables\n")
    image = images.build(root / "srv", files={"/www/page": "served"}, command=["httpd", "-f", "-p", "8080", "-h", "/www"])
    output("chmod", "-R", "a+rX", root / "srv")
    (root / "image-name").write_text(image.replace(str(root), ""))
    (root / "counter").mkdir()
    (root / "counter/server.py").write_text(containers.SERVER)
    output("cp", "--archive", criu.install().parent, root / "opt/criu")
    virtual_machine.run(root, SCRIPT)
