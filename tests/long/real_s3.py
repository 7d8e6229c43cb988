"""Backups in real S3 servers, MinIO and SeaweedFS: `make test-s3`."""

import base64
import concurrent.futures
import json
import os
import pathlib
import subprocess

import boto3
import botocore.exceptions
import pytest

from support import harness, seeds
from support.following import Following, utc
from support.harness import HOST, eventually, run_binary
from tools.test_backup import slotward

PROGRAMS = pathlib.Path(os.environ.get("S3_SERVERS", harness.ROOT / ".venv/s3/bin"))
KEY, SECRET = "slotward-tests", "slotward-tests-secret"
PREFIX = "pr od+/\u00e4&~"
PLACE = f"s3://backups/{PREFIX}"


def minio(folder, port):
    master_key = base64.b64encode(bytes(32)).decode()
    variables = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off",
                 "MINIO_KMS_SECRET_KEY": f"tests:{master_key}"}
    return [PROGRAMS / "minio", "server", "--address", f"{HOST}:{port}", folder], variables


def seaweedfs(folder, port):
    identity = {"name": "tests", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = [f"-{name}.port={harness.free_port()}" for name in ("master", "volume", "filer")]
    return [PROGRAMS / "weed", "server", f"-dir={folder}", f"-ip={HOST}", f"-ip.bind={HOST}", *ports, "-s3",
            f"-s3.port={port}", f"-s3.config={folder}/s3.json", "-master.volumeSizeLimitMB=64"], {}


@pytest.fixture(scope="module", params=[minio, seaweedfs])
def store(request, tmp_path_factory):
    """A boto3 client of a server with the bucket `backups`. `environment` leads Slotward to it."""
    port = harness.free_port()
    command, variables = request.param(tmp_path_factory.mktemp("store"), port)
    with subprocess.Popen(command, env=os.environ | variables) as server:
        try:
            endpoint = f"http://{HOST}:{port}"
            client = boto3.client("s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id=KEY,
                                  aws_secret_access_key=SECRET)

            def create_bucket():
                try:
                    return client.create_bucket(Bucket="backups")
                except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
                    return None

            eventually(create_bucket, "the store")
            client.environment = {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY,
                                  "AWS_SECRET_ACCESS_KEY": SECRET}
            client.has_kms = request.param is minio
            yield client
        finally:
            server.kill()


def test_backup_follow_retention_and_restore(store, start_node):
    source, target = (start_node("--enable-debug-command", "yes") for _ in range(2))
    for number in range(6):
        source.client().set(f"large:{number}", seeds.generator(number).randbytes(3 << 20))
    options = ["--s3-sse-kms-key-id", "tests", "--s3-storage-class", "REDUCED_REDUNDANCY"] if store.has_kms else []
    slotward("backup", PLACE, "--cluster", source.address, "--name", "old", *options, environment=store.environment)

    with Following(PLACE, source, "--name", "new", "--keep", "1", *options, environment=store.environment) as following:
        following.catch_up()
        source.call("SET", "later", 1)
        digest, second = source.call("DEBUG", "DIGEST"), following.catch_up()
        source.call("FLUSHALL")
        following.catch_up()
        assert following.stop() == 0
        assert "Backup old: removed" in following.output and "Warning" not in following.output

    keys = [entry["Key"] for entry in store.list_objects_v2(Bucket="backups", Prefix="pr")["Contents"]]
    assert {key.rpartition("/")[0] for key in keys} == {f"{PREFIX}/new"}
    if store.has_kms:
        head = store.head_object(Bucket="backups", Key=f"{PREFIX}/new/shard-1.rdb")
        assert (head["ServerSideEncryption"], head["StorageClass"]) == ("aws:kms", "REDUCED_REDUNDANCY")
    assert "new: intact" in slotward("check", "backup", PLACE, environment=store.environment)
    slotward("restore", PLACE, "--cluster", target.address, "--to-time", utc(second), environment=store.environment)
    assert target.call("DEBUG", "DIGEST") == digest


def test_a_name_is_given_to_one_backup(store, start_node):
    words = ["backup", "s3://backups/race", "--cluster", start_node().address, "--name", "b"]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        runs = pool.map(lambda _: run_binary(*words, environment=store.environment), range(4))
        assert sorted(status for status, _, _ in runs) == [0, 1, 1, 1]
    assert "b: intact" in slotward("check", "backup", "s3://backups/race", environment=store.environment)


def test_a_wrong_secret_is_refused(store):
    environment = store.environment | {"AWS_SECRET_ACCESS_KEY": "another"}
    assert "SignatureDoesNotMatch" in slotward("check", "backup", PLACE, environment=environment, fails=True)
