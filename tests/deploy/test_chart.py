"""The Helm chart: what it renders is valid, and wrong values are refused with the reason. `make test-kubernetes`
runs it on a real cluster."""

import os
import re
import shlex
import shutil

import pytest
import yaml

from support import harness
from support.chart import CHART, SECRET, helm, merged, needs_helm, render, shared_values
from support.harness import ROOT
from support.pages import blocks, commands

FILES = CHART / "files"
# Kinds that operators bring along have no schema among Kubernetes's own.
FOREIGN = {"PodMonitor", "PrometheusRule"}


SETTINGS = {
    "as it comes": {},
    "a group": {"mode": "group", "replicas": 2},
    "with a service for the master": {"mode": "group", "masterService": {"enabled": True}},
    "without a password": {"auth": {"enabled": False, "secretName": ""}},
    "with TLS": {"tls": {"secretName": "certificates", "authClients": "optional"}},
    "encrypted at rest": {"encryption": {"secretName": "keys"}, "restore": {"store": "s3://bucket/prod"}},
    "with a tier": {"tier": {"size": "100Gi"}},
    "with a tier of a storage class": {"tier": {"size": "1.5Ti", "className": "local-ssd"}},
    "large": {"masters": 20, "replicas": 2, "sentinels": {"count": 5}, "storage": {"size": "1Ti", "className": "fast"}},
    "a cache": {"settings": {"appendonly": False, "save": "", "maxmemory-policy": "allkeys-lru", "hz": 20}},
    "watched": {"metrics": {"podMonitor": {"enabled": True, "labels": {"team": "data"}}, "rules": {"enabled": True}}},
    "backed up": {"backup": {"store": "s3://bucket/prod", "follow": True, "secretName": "bucket"}},
    "restored from a volume": {"restore": {"store": "/backups", "claimName": "old", "toTime": "2026-11-21T10:00:00Z"}},
    "placed": {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "data", "operator": "Exists"}],
               "affinity": {"nodeAffinity": {}}, "priorityClassName": "high", "podLabels": {"a": "b"},
               "podAnnotations": {"c": "d"}, "image": {"pullSecrets": ["registry"], "tag": "1.2.3"}},
    "a region": {"region": {"name": "east", "secretName": "regions", "announce": "east.example.com:7443",
                            "join": "west.example.com:7443",
                            "service": {"type": "LoadBalancer", "annotations": {"scheme": "internal"}}}},
    "without limits": {"resources": {"limits": None, "requests": None}},
    "for those who come from Bitnami": yaml.safe_load((CHART / "examples/from-bitnami.yaml").read_text()),
}


@needs_helm
@pytest.mark.parametrize("name", SETTINGS)
def test_rendered_manifests_are_valid(name):
    validate = pytest.importorskip("kubernetes_validate", reason="make test-tools installs it")
    status, out = helm("lint", "--strict", CHART, values=merged(SECRET, SETTINGS[name]))
    assert status == 0, out
    objects = render(SETTINGS[name])
    for (kind, _), one in objects.items():
        if kind not in FOREIGN:
            for version in ("1.25", "1.34"):
                validate.validate(one, version, strict=True)
    # A setting that does not exist would end the start.
    page = (ROOT / "docs/reference/configuration.md").read_text().splitlines()
    known = {line.split("`")[1] for line in page if line.startswith("| `")}
    config = next(one["data"] for (kind, name), one in objects.items() if kind == "ConfigMap" and "-master" not in name)
    lines = [line.split() for text in config.values() for line in text.splitlines() if line.strip()]
    assert {words[0] for words in lines} <= known and all(len(words) > 1 for words in lines)


@needs_helm
@pytest.mark.parametrize("values, reason", [
    ({"auth": {"secretName": ""}}, "auth.secretName is missing"),
    ({"replicas": -1}, "'/replicas': minimum: got -1"),
    ({"masters": 0}, "'/masters': minimum: got 0"),
    ({"masters": "three"}, "'/masters': got string, want integer"),
    ({"sentinels": {"count": 2}}, "'/sentinels/count': value must be one of 1, 3, 5, 7"),
    ({"tls": {"secretName": "s", "authClients": "yes"}}, "'/tls/authClients'"),
    ({"httpPort": 6379}, "already use this port"),
    ({"mode": "single"}, "'/mode': value must be one of"),
    ({"replica": 1}, "additional properties 'replica' not allowed"),
    ({"storage": {"size": "8"}}, "'/storage/size'"),
    ({"settings": {"port": 7000}}, "settings.port: the chart sets this itself"),
    ({"settings": {"unixsocketperm": 0o770}}, "settings.unixsocketperm was read by YAML as 504: put its value in"),
    ({"settings": {"shard-name": 1.10}}, "settings.shard-name was read by YAML as 1.1"),
    ({"settings": {"hz": 12345678901234567891}}, "settings.hz was read by YAML"),
    ({"sentinels": {"settings": {"tls-auth-clients-user": False}}}, "sentinels.settings.tls-auth-clients-user was"),
    ({"resources": {"limits": {"memory": "much"}}}, "'much' is no amount of memory"),
    ({"masterService": {"enabled": True}, "settings": {"proxy-port": 1}}, "sets the proxy ports itself"),
    ({"backup": {"store": "s3://a/b"}, "restore": {"store": "s3://a/b/"}}, "backup.store equals restore.store"),
    ({"backup": {"store": "s3://a/b"}, "encryption": {"secretName": "keys"}}, "backup.recipients"),
    ({"backup": {"store": "/backups"}}, "backup.claimName has to name"),
    ({"restore": {"store": "/backups"}}, "restore.claimName has to name"),
])
def test_wrong_values_are_refused_with_the_reason(values, reason):
    status, out = helm("template", "prod", CHART, values=merged(SECRET, values))
    assert status != 0 and reason in out, out


@needs_helm
def test_another_number_of_pods_restarts_none():
    def templates(*values):
        return {key: one["spec"]["template"] for key, one in render(*values).items() if key[0] == "StatefulSet"}
    assert templates() == templates({"masters": 9, "replicas": 3, "sentinels": {"count": 7}})
    assert templates() != templates({"settings": {"hz": 20}})


@needs_helm
@pytest.mark.parametrize(("values", "expected"), [
    ({}, "200Gi"),
    ({"resources": {"requests": None}}, "200Gi"),
    ({"resources": {"requests": {"ephemeral-storage": "250Gi"}}}, "250Gi"),
    ({"resources": {"limits": {"ephemeral-storage": "150Gi"}}}, None),
    ({"tier": {"className": "local-ssd"}}, None),
])
def test_nodes_request_the_space_of_a_tier_without_a_claim(values, expected):
    objects = render(merged({"tier": {"size": "200Gi"}}, values))
    requests = {container["name"]: container["resources"]["requests"].get("ephemeral-storage")
                for (kind, _), one in objects.items() if kind == "StatefulSet"
                for container in one["spec"]["template"]["spec"]["containers"]}
    assert requests == {"node": expected, "sentinel": None}


def mounted_settings(pod, objects):
    """The files that the kubelet puts in /etc/slotward, while the cluster holds `objects`."""
    volume, = (one for one in pod["spec"]["volumes"] if one["name"] == "settings")
    if "configMap" in volume:
        return objects["ConfigMap", volume["configMap"]["name"]]["data"]
    return {item["path"]: pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]]
            for item in volume["downwardAPI"]["items"]}


@needs_helm
def test_a_container_that_restarts_after_a_failed_update_has_its_old_settings(tmp_path):
    bad = {"loglevel": "loud"}
    before, after = render({"settings": {"hz": 20}}), render({"settings": bad, "sentinels": {"settings": bad}})
    for component, file in [("sentinel", "sentinel.conf"), ("node", "slotward.conf")]:
        old, new = (one["StatefulSet", f"prod-slotward-{component}"]["spec"]["template"] for one in (before, after))
        assert "loud" in mounted_settings(new, after)[file]
        assert mounted_settings(old, after)[file] == before["ConfigMap", "prod-slotward"]["data"][file]
    (path := tmp_path / file).write_text(mounted_settings(old, after)[file])
    port = harness.free_port()
    elsewhere = ["--port", port, "--bind", harness.HOST, "--http-port", 0, "--sentinels", "", "--cluster-enabled", "no"]
    node = harness.Process([harness.BINARY, "server", path, *elsewhere, "--dir", tmp_path], port, tmp_path)
    try:
        node.start()
        assert node.client().config_get("hz") == {"hz": "20"}
    finally:
        node.kill()


@needs_helm
def test_maxmemory_follows_the_limit():
    for limit, percent, want in [("1Gi", 70, 751619276), ("1.5Gi", 50, 805306368), ("2G", 100, 2000000000),
                                 (2 << 30, 50, 1 << 30)]:
        objects = render({"resources": {"limits": {"memory": limit}}, "maxmemoryPercent": percent})
        assert f"maxmemory {want}\n" in objects["ConfigMap", "prod-slotward"]["data"]["slotward.conf"], limit


@needs_helm
def test_an_upgrade_first_checks_that_the_keys_fit():
    settings = {"maxmemory": "25%", "maxmemory-policy": "allkeys-lru"}
    hook = render({"resources": {"limits": {"memory": "2G"}}, "settings": settings})["Job", "prod-slotward-shrink"]
    assert "pre-upgrade" in hook["metadata"]["annotations"]["helm.sh/hook"]
    command = hook["spec"]["template"]["spec"]["containers"][0]["command"]
    assert command[-2:] == ["--next-maxmemory=500000000", "--next-maxmemory-policy=allkeys-lru"]


@needs_helm
def test_settings_reach_the_node_as_typed():
    settings = {"bf-error-rate": 0.001, "ts-ignore-max-val-diff": 0.5, "maxmemory": 4_000_000_000, "zone": "1.10"}
    lines = render({"settings": settings})["ConfigMap", "prod-slotward"]["data"]["slotward.conf"].splitlines()
    assert {f"{name} {value}" for name, value in settings.items()} <= set(lines)


def test_the_chart_knows_the_settings_that_take_text():
    operator = (ROOT / "crates/tools/operator/src/settings.rs").read_text()
    scalars = re.findall(r'"(.+)"', operator.split("const SCALAR_TEXTS")[1].split(";")[0])
    names = set()
    for line in (ROOT / "docs/reference/configuration.md").read_text().splitlines():
        cells = line.split(" | ")
        if line.startswith("| `") and re.match("text|octal|a (name|list|repeatable)|off,", cells[3]):
            names.update(re.findall("`(.+?)`", cells[0]))
    expected = "".join(f"{name}\n" for name in sorted(names.difference(scalars)))
    if os.environ.get("UPDATE"):
        (FILES / "text-settings.txt").write_text(expected)
    assert (FILES / "text-settings.txt").read_text() == expected, "run this with UPDATE=1"


@needs_helm
def test_jobs_have_resources_an_account_and_the_password_file():
    objects = render(SETTINGS["backed up"], SETTINGS["restored from a volume"])
    jobs = [one["spec"].get("jobTemplate", one) for (kind, _), one in objects.items() if kind.endswith("Job")]
    assert len(jobs) == 4
    for pod in (job["spec"]["template"]["spec"] for job in jobs):
        assert ("ServiceAccount", pod["serviceAccountName"]) in objects
        assert pod["containers"][0]["resources"]["requests"] and "--pass-file" in pod["containers"][0]["command"]


@needs_helm
def test_the_pod_monitor_logs_in():
    objects = render(SETTINGS["watched"])
    login = objects["PodMonitor", "prod-slotward"]["spec"]["podMetricsEndpoints"][0]["basicAuth"]
    assert login["username"]["key"] in objects["Secret", login["username"]["name"]]["data"]
    assert login["password"] == {"name": "slotward", "key": "password"}


@needs_helm
def test_openshift_assigns_the_user():
    status, out = helm("template", CHART, "--api-versions", "security.openshift.io/v1", values=SECRET)
    assert status == 0 and "runAsNonRoot" in out and "runAsUser" not in out and "fsGroup:" not in out


@needs_helm
@pytest.mark.parametrize("everywhere", [False, True])
def test_the_operator_gets_cluster_wide_rights_only_on_request(everywhere):
    status, out = helm("template", f"{CHART}-operator", "--include-crds", values={"allNamespaces": everywhere})
    assert status == 0, out
    assert ("ClusterRole" in {one["kind"] for one in yaml.safe_load_all(out) if one}) == everywhere


def test_the_resource_describes_its_fields_and_takes_the_shared_values():
    jsonschema = pytest.importorskip("jsonschema", reason="make test-tools installs it")
    definition = yaml.safe_load((ROOT / "deploy/helm/slotward-operator/crds/slotwardcluster.yaml").read_text())
    fields = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]

    def check_and_close(name, schema):
        assert schema.get("description"), name
        schema = schema.get("items", schema)
        for child in schema.get("properties", {}).items():
            schema["additionalProperties"] = False
            check_and_close(*child)

    for name in ("spec", "status"):
        check_and_close(name, fields[name])
    shared = shared_values()
    for values in SETTINGS.values():
        if values.keys() <= shared.keys() - {"metrics", "resources"}:
            jsonschema.validate(merged(shared, values, {"image": "slotward"}), fields["spec"])


def test_the_chart_has_the_common_alerts():
    common = ROOT / "deploy/prometheus/rules.yml"
    # A chart holds no files from outside its folder.
    if common.exists() and os.environ.get("UPDATE"):
        shutil.copy(common, FILES)
    assert not common.exists() or common.read_text() == (FILES / "rules.yml").read_text(), "run this with UPDATE=1"


@needs_helm
def test_the_commands_of_the_page_fit_the_chart(tmp_path):
    """Without a cluster: helm renders what it would install, and kubectl's lines name what there is."""
    objects = render()
    names = {name for _, name in objects} | {"slotward", "my-redis", "my-redis-kept"}
    seen = set()
    for _, language, lines in blocks("kubernetes"):
        if language == "yaml":
            (tmp_path / "values.yaml").write_text(yaml.safe_dump(merged(SECRET, yaml.safe_load("\n".join(lines)))))
        for command, _ in commands(lines) if language == "sh" else []:
            words = shlex.split(command)
            seen.add((words[0], words[1]))
            if words[0] == "helm" and words[1] in ("install", "upgrade"):
                words = [str(tmp_path / "values.yaml") if word == "values.yaml" else word for word in words]
                status, out = helm("template", *words[2:])
                assert status == 0, f"{command}\n{out}"
            elif words[0] == "kubectl":
                named = [word.split(":")[0] for word in words[2:] if word.startswith(("prod-", "my-"))]
                assert all(name in names or name.removesuffix("-0") in names for name in named), command
    assert {("helm", "install"), ("helm", "upgrade"), ("kubectl", "exec")} <= seen
