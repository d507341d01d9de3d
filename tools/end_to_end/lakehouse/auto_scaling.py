"""Runs deploy/terraform/lifecycle.py with the real `aws` command, against mocks on loopback of the metadata service, the
Auto Scaling and EC2 APIs, `systemctl` and `journalctl`. The node behind the last two is real."""

import concurrent.futures
import pathlib
import sys
import urllib.parse
from typing import Any, Self

from .cluster import wait_until
from .deployment import DEPLOY, tool
from .http_service import HttpService, Request
from .node import Node
from .process import Child

INSTANCE_ID, GROUP, SECURITY_GROUP, METADATA_TOKEN = "i-1", "nilas-1", "sg-1", "metadata-token"
HOOKS = {"Pending:Wait": "launch", "Terminating:Wait": "terminate"}


class GroupInstance:
    """The instance of `node`, whose configuration is `config`. Tests change `state` and `peers`, and read `calls`."""

    def __init__(self, node: Node, config: pathlib.Path, state: str, *flags: str) -> None:
        self.node, self.state = node, state
        self.peers: list[str] = []
        self.calls: list[str] = []
        self._rounds = 0
        # A process ends with the thread that started it, so a request's thread must not start the node.
        self._starter = concurrent.futures.ThreadPoolExecutor(1)
        self._service = HttpService(self._respond)
        folder, url = config.parent, self._service.url
        for name in ("systemctl", "journalctl"):
            (folder / name).write_text(f'#!/bin/sh\nexec {tool("curl")} --fail --silent --data "$*" {url}/{name}\n')
            (folder / name).chmod(0o755)
        environment = {
            "PATH": f"{folder}:{pathlib.Path(sys.executable).parent}:/usr/bin:/bin",
            "HOME": str(folder),
            "AWS_ENDPOINT_URL": url,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "role",
            "AWS_SECRET_ACCESS_KEY": "secret",
        }
        command = [sys.executable, "-I", "-u", DEPLOY / "terraform" / "lifecycle.py", f"--config={config}", *flags]
        command += [f"--metadata-url={url}", f"--security-group={SECURITY_GROUP}", "--interval-seconds=0.3", "--broken-seconds-max=0"]
        self._program = Child("the lifecycle program", command, folder / "lifecycle.log", environment)

    def wait_for_state(self, state: str) -> None:
        wait_until(lambda: self.state == state, self.describe)

    def wait_for_call(self, call: str) -> None:
        wait_until(lambda: call in self.calls, self.describe)

    def assert_stays(self, state: str) -> None:
        """Lets the program run one whole round."""
        goal = self._rounds + 2
        wait_until(lambda: self._rounds >= goal or self.state != state, self.describe)
        assert self.state == state, self.describe()

    def describe(self) -> str:
        return f"{self.state} after {self.calls}\n{self._program.text()[-2000:]}\n{self.node.text()[-3000:]}"

    def _respond(self, request: Request) -> tuple[int, dict[str, Any], bytes]:
        if request.path == "/journalctl":
            text = self.node.text()
        elif request.path == "/systemctl":
            text = self._systemctl(request.body.decode().split()[0])
        elif request.path.startswith("/latest/"):
            text = self._metadata(request)
        else:
            text = self._api(dict(urllib.parse.parse_qsl(request.body.decode())))
        return 200, {}, text.encode()

    def _systemctl(self, verb: str) -> str:
        if verb == "show":
            return "active" if self.node.is_running() else "inactive"
        if verb == "stop":
            self.node.stop()
        else:
            assert verb == "start"
            self._starter.submit(self.node.start_again).result()
        self.calls.append(verb)
        return ""

    def _metadata(self, request: Request) -> str:
        if (request.method, request.path) == ("PUT", "/latest/api/token"):
            assert int(request.headers["x-aws-ec2-metadata-token-ttl-seconds"]) > 0
            return METADATA_TOKEN
        assert request.headers["x-aws-ec2-metadata-token"] == METADATA_TOKEN
        if request.path == "/latest/meta-data/instance-id":
            return INSTANCE_ID
        assert request.path == "/latest/meta-data/autoscaling/target-lifecycle-state"
        self._rounds += 1
        return "Terminated" if self.state.startswith("Terminat") else "InService"

    def _api(self, form: dict[str, str]) -> str:
        action, result = form["Action"], ""
        if action == "DescribeInstances":
            assert form["Filter.1.Value.1"] == SECURITY_GROUP
            return self._instances()
        if action == "DescribeAutoScalingInstances":
            fields = f"<AutoScalingGroupName>{GROUP}</AutoScalingGroupName><LifecycleState>{self.state}</LifecycleState>"
            result = f"<AutoScalingInstances><member>{fields}</member></AutoScalingInstances>"
        elif action == "SetInstanceHealth":
            assert (form["InstanceId"], form["HealthStatus"]) == (INSTANCE_ID, "Unhealthy")
            self.state = "Terminating:Wait"
        else:
            assert (form["InstanceId"], form["AutoScalingGroupName"]) == (INSTANCE_ID, GROUP)
            assert form["LifecycleHookName"] == HOOKS[self.state]
            if action == "CompleteLifecycleAction":
                assert form["LifecycleActionResult"] == "CONTINUE"
                self.state = "InService" if self.state == "Pending:Wait" else "Terminated"
        self.calls.append(action)
        return f"<{action}Response><{action}Result>{result}</{action}Result></{action}Response>"

    def _instances(self) -> str:
        addresses = {INSTANCE_ID: "127.0.0.1"} | {f"i-peer-{number}": address for number, address in enumerate(self.peers)}
        fields = [f"<instanceId>{name}</instanceId><privateIpAddress>{it}</privateIpAddress>" for name, it in addresses.items()]
        reservations = "".join(f"<item><instancesSet><item>{it}</item></instancesSet></item>" for it in fields)
        return f"<DescribeInstancesResponse><reservationSet>{reservations}</reservationSet></DescribeInstancesResponse>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._program.stop()
        self._service.stop()
        self._starter.shutdown()
