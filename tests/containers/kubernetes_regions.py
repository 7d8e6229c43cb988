"""Regions in their own namespaces, by the commands of the manual."""

import re
import subprocess

import pytest
import yaml

from support.chart import CHART, merged
from support.kubernetes import CONTEXT, REPOSITORY, SMALL, Chart, Operator, namespace, wait
from support.pages import blocks
from support.writers import Client, Load

pytestmark = pytest.mark.timeout(1800)


def run_section(name, folder, *regions):
    small = {**SMALL, "sentinels": SMALL, "auth": {"secretName": "auth"}}
    overrides = {"east.yaml": {**small, "image": {"repository": REPOSITORY, "tag": "test"}},
                 "west.yaml": {"spec": {**small, "image": f"{REPOSITORY}:test"}}}
    namespaces = {side: region.space.name for side, region in zip(("east", "west", "north"), regions)}
    found = [(language, "\n".join(lines)) for title, language, lines in blocks("kubernetes-regions") if title == name]
    assert found
    for language, text in found:
        if language == "yaml":
            file = text.split()[1]
            (folder / file).write_text(yaml.safe_dump(merged(yaml.safe_load(text), overrides[file])))
            continue
        script = re.sub(r"(-n |-region\.)(east|west|north)", lambda match: match[1] + namespaces[match[2]], text)
        if CONTEXT:
            script = script.replace("kubectl -n", f"kubectl --context={CONTEXT} -n")
            script = script.replace("helm -n", f"helm --kube-context={CONTEXT} -n")
        subprocess.run(["bash", "-ec", script.replace("deploy/helm/slotward", str(CHART))], cwd=folder, check=True)


def test_two_regions_follow_and_switch_without_losing_a_write(tmp_path):
    with namespace() as first, namespace() as second:
        east, west = Chart(first), Operator(second)
        for section in ("Certificates", "Deploy"):
            run_section(section, tmp_path, east, west)
        with Load(lambda: Client(east.service(6379) + west.service(6379), **east.login), 4) as load:
            run_section("Follow", tmp_path, east, west)
            for primary, follower in ((east, west), (west, east)):
                load.wait_for_writes()
                run_section("Switch", tmp_path, primary, follower)
                load.wait_for_writes()
                assert load.lost(follower.client()) == 0
                wait(lambda old=primary: load.lost(old.client()) == 0, "the old primary to follow", 60)
        print(f"{sum(load.counts().values())} writes were acknowledged")
        wait(west.is_finished, "the follower to be ready")


def test_the_chart_and_the_operator_join_active_regions(tmp_path):
    with namespace() as first, namespace() as second, namespace() as third:
        regions = Chart(first), Operator(second), Chart(third)
        for section in ("Certificates", "Deploy", "Accept writes in all regions"):
            run_section(section, tmp_path, *regions)
        clients = [region.client() for region in regions]
        for client in clients:
            client.retry("RPUSH", "list", "element")
        wait(lambda: all(client.retry("LLEN", "list") == 3 for client in clients), "each region's push", 60)
