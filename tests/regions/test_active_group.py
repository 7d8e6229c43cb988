"""More than two active regions: relaying, and changes of the members under writes."""

import concurrent.futures
import json

import pytest

from support import shards
from support.active import Load, active_regions, drive, problems, settle
from support.command_table import Client
from support.harness import eventually, free_port
from support.regions import separated


def check_crosses(name, source, target):
    drive(source, [("SET", name, 1)])
    eventually(lambda: target.call("GET", name) == b"1", f"{name} in {target.name}", 60)


# Its many servers starve beside other tests.
@pytest.mark.real_timing
def test_a_region_is_relayed_lost_removed_and_joins_again(folder):
    with active_regions(folder, (1, 1, 1), join=False, replicas=1, options=shards.DURABLE) as regions:
        east, west, north = regions
        # Both expect to be the second region.
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(lambda region: region.run("join", "--peer", east.source), (west, north)))

        with Load([west, north], pause_s=0.05).running() as load:
            with separated((east, north)):
                eventually(lambda: "through west" in str(problems(east)), "the relay")
                subscriber = Client(north.nodes[1])
                subscriber.check("SUBSCRIBE", "news")
                east.nodes[1].call("PUBLISH", "news", "relayed")
                assert subscriber.read()[2] == b"relayed"
                # A shard that has restarted needs a report from every region.
                for node in east.nodes:
                    node.kill()
                for node in east.nodes:
                    node.start()
                check_crosses("after a restart", east, north)

            # After a failover, it needs none.
            east.kill()
            master = west.masters()[0]
            master.kill()
            eventually(west.masters, "the failover")
            check_crosses("after a failover", west, north)
            master.start()
            assert "no such region" in north.refusal("leave", "--region", "south", "--force")
            north.run("leave", "--region", "east", "--force")
        settle(west, north)

        east.start()
        east.wait_healthy()
        drive(east, [("SET", "stale", 1)])
        eventually(lambda: "leave --force" in str(problems(east)), "the advice")
        east.run("leave", "--force")
        with load.running():
            east.run("join", "--peer", north.source, "--replace")
            status = json.loads(east.run("regions", "--json"))
            assert sorted(peer["status"]["region"]["name"] for peer in status["peers"]) == ["north", "west"]
        west.run("leave")
        settle(east, north)
        assert not north.call("EXISTS", "stale") and north.infos("peer") == ["east"] * 2
        load.check(east)
        load.check_jobs(east)


def test_an_unfinished_join_neither_removes_its_source_nor_enters_another_group(folder):
    with active_regions(folder, (1, 1, 1), join=False) as (east, west, north):
        # Only the two connections for the checks get through.
        ports = east.gateway.ports
        east.gateway.ports = ports * 2 + [free_port()] * 10_000
        west.run("join", "--peer", east.source, "--no-wait")
        assert "not been copied" in west.refusal("leave", "--region", "east", "--force")

        east.run("join", "--peer", north.source, "--no-wait")
        east.gateway.ports = ports
        eventually(lambda: "changed since the join began" in str(problems(west)), "the refusal")
        assert east.infos("peer") == ["north"]
