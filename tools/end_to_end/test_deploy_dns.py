"""The Terraform module's DNS names list the ready nodes: the rules on a simulated fleet, then the program itself."""

import contextlib
import os
import runpy
import shlex
import signal

import pytest

from lakehouse.cluster import wait_until
from lakehouse.deployment import DEPLOY, SMALL
from lakehouse.node import SERVER, Node
from lakehouse.process import free_ports
from lakehouse.route53 import DOMAIN, HOSTED_ZONE, HostedZone
from lakehouse.user_data import Ec2Host

Registrar = runpy.run_path(str(DEPLOY / "terraform" / "register.py"))["Registrar"]
ROUND_SECONDS, LISTING_SECONDS = 2, 15


class World:
    """Instances whose addresses are letters. Those in `cut_off` reach AWS and each other, but not the rest."""

    def __init__(self, addresses):
        self.now, self.listed, self.changes, self.requests = 0, {}, [], 0
        self.statuses, self.registrars, self.cut_off, self.is_route53_down = {}, {}, set(), False
        self.launch(addresses)
        self.run(max(LISTING_SECONDS, len(addresses)) + 2 * ROUND_SECONDS)
        assert set(self.listed) == set(addresses)
        self.changes.clear()

    def launch(self, addresses, status=200):
        for address in addresses:
            self.statuses[address] = status
            self.registrars[address] = Registrar(View(self, address), address, ["zone.", "*."], LISTING_SECONDS)

    def destroy(self, addresses):
        for address in addresses:
            del self.statuses[address], self.registrars[address]

    def run(self, seconds):
        for _ in range(seconds // ROUND_SECONDS):
            self.now += ROUND_SECONDS
            for registrar in self.registrars.values():
                with contextlib.suppress(OSError):
                    registrar.step(self.now)
        return "".join(sorted(self.listed))


class View:
    """What `Fleet` would show one instance."""

    def __init__(self, world, address):
        self.world, self.address = world, address

    def probe(self, addresses):
        side = self.address in self.world.cut_off
        return {it: self.world.statuses.get(it) if (it in self.world.cut_off) == side else None for it in addresses}

    def records(self):
        self._request()
        return dict(self.world.listed)

    def change(self, action, records):
        self._request()
        [address] = {record["SetIdentifier"] for record in records}
        if action == "UPSERT":
            self.world.listed[address] = records
        elif self.world.listed.pop(address, None) is None:
            raise OSError("InvalidChangeBatch")
        self.world.changes.append((self.address, action, address))

    def running_addresses(self):
        return list(self.world.statuses)

    def _request(self):
        self.world.requests += 1
        if self.world.is_route53_down:
            raise OSError("Throttling")


def test_a_node_is_listed_only_while_it_is_ready():
    world = World("a")
    world.launch("b", status=503)
    assert world.run(60) == "a"
    for status, listed in [(200, "ab"), (503, "a"), (200, "ab"), (None, "a")]:
        world.statuses["b"] = status
        assert world.run(4) == listed
    assert {author for author, _, _ in world.changes} == {"b"}


def test_single_failed_probes_change_nothing():
    world = World("abc")
    for status in [None, 200] * 20:
        world.statuses["b"] = status
        world.run(ROUND_SECONDS)
    assert world.changes == []


@pytest.mark.parametrize(("addresses", "dead", "left"), [("ab", "a", "b"), ("abcdef", "ef", "abcd"), ("abcde", "abcd", "e")])
def test_the_survivors_remove_dead_instances_within_ten_seconds(addresses, dead, left):
    world = World(addresses)
    world.destroy(dead)
    assert world.run(10) == left


def test_a_replacement_removes_the_records_of_a_fleet_that_died_whole():
    world = World("abcd")
    world.destroy("abcd")
    world.launch("e")
    assert world.run(10) == "e"


def test_the_others_remove_a_draining_node_whose_own_program_is_not_running():
    world = World("ab")
    del world.registrars["b"]
    world.statuses["b"] = 503
    assert world.run(10) == "a"


def test_an_instance_that_is_cut_off_removes_nobody():
    world = World("abc")
    world.cut_off = {"a"}
    world.run(3600)
    assert {address for _, _, address in world.changes} == {"a"}


def test_two_halves_stop_removing_each_other_and_still_notice_a_later_death():
    world = World("ab")
    world.cut_off = {"a"}
    assert world.run(60) == "ab"
    world.changes.clear()
    assert world.run(500) == "ab" and world.changes == []
    world.cut_off = set()
    world.run(ROUND_SECONDS)
    world.destroy("a")
    assert world.run(10) == "b"


def test_changes_that_route53_refused_are_made_up_for():
    world = World("abc")
    world.is_route53_down = True
    world.destroy("a")
    world.statuses["b"] = 503
    world.launch("d")
    assert world.run(60) == "abc"
    world.is_route53_down = False
    assert world.run(20) == "cd"


def test_a_large_fleet_sends_route53_about_one_request_a_second():
    world = World([f"{number}" for number in range(60)])
    world.requests = 0
    world.run(120)
    assert 0 < world.requests <= 120


def test_the_unit_of_the_user_data_lists_its_node_until_it_drains(origin, tmp_path):
    with HostedZone() as zone, Ec2Host(tmp_path) as host:
        host.render(endpoint=origin.url, dns={"domain": DOMAIN, "hosted_zone": HOSTED_ZONE})
        assert "nilas-dns" in host.boot().splitlines()[-1].split()
        units = sorted(tmp_path.glob("etc/systemd/system/*.service"))
        host.verify_units()
        commands = [shlex.split(line) for unit in units for line in unit.read_text().splitlines() if "ExecStart=" in line]
        [registrar, lifecycle] = commands
        assert registrar[3] == str(host.config.with_name("register.py"))
        assert registrar[-1] == lifecycle[-1] == "--registered-file=/run/nilas-dns/registered"
        role = {"AWS_ACCESS_KEY_ID": origin.access_key, "AWS_SECRET_ACCESS_KEY": origin.secret_key}
        host.start([SERVER, "--config=/etc/nilas/nilas.toml"], SMALL | role)
        flags = [*registrar[4:-1], f"--registered-file={tmp_path}/registered", f"--admin-port={host.admin_port}"]
        with zone.start(flags, tmp_path / "dns.log", (tmp_path / "registered").exists) as program:
            assert zone.resolve("us-east-1b") == zone.resolve("any") == ["127.0.0.1"]
            host.terminate()
            wait_until(lambda: zone.resolve("us-east-1b") == [], program.text)
            host.assert_serves()


@pytest.mark.long
def test_a_zone_lists_its_own_nodes_and_falls_back_to_the_others_when_they_have_died(origin, tmp_path):
    zones = {"127.0.0.2": "east", "127.0.0.3": "east", "127.0.0.4": "west", "127.0.0.5": "east"}
    [admin_port] = free_ports(1)
    with HostedZone() as zone, contextlib.ExitStack() as stack:
        nodes, programs = {}, {}
        for address, name in zones.items():
            folder, keys = tmp_path / address, {"server.admin": f"{address}:{admin_port}", "cache.data_bytes": "64MiB"}
            nodes[address] = Node(origin, folder, keys, waits=False)
            stack.callback(nodes[address].stop)
            flags = [f"--hosted-zone={HOSTED_ZONE}", f"--domain={DOMAIN}", f"--zone={name}", f"--address={address}"]
            flags += ["--security-group=sg-1", f"--registered-file={folder}/registered", f"--admin-port={admin_port}"]
            programs[address] = stack.enter_context(zone.start(flags, folder / "dns.log", (folder / "registered").exists))
        assert zone.resolve("east") == ["127.0.0.2", "127.0.0.3", "127.0.0.5"] and zone.resolve("west") == ["127.0.0.4"]
        # The survivor reaches less than half of the fleet, and so has to ask EC2.
        zone.running = ["127.0.0.4"]
        for address in zone.resolve("east"):
            os.kill(programs[address].pid, signal.SIGKILL)
            os.kill(nodes[address].pid, signal.SIGKILL)
        wait_until(lambda: zone.resolve("east") == zone.resolve("any") == ["127.0.0.4"], programs["127.0.0.4"].text)
