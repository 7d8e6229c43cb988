"""Backups in stores that speak S3's protocol, each in its own dialect, and what is said when one refuses."""

import concurrent.futures
import pathlib
import threading
from collections.abc import Iterator

import boto3
import pytest

from support import harness, s3_dialects, s3_server, seeds
from support.harness import run_binary


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[harness.Process]:
    """A node whose data set takes several parts, and no number of them exactly."""
    node = harness.node(tmp_path_factory.mktemp("source"), "--enable-debug-command", "yes").start()
    for number in range(6):
        node.client().set(f"large:{number}", seeds.generator(number).randbytes(3 << 20))
    yield node
    node.kill()
    harness.assert_no_panic([node])


@pytest.fixture(scope="module")
def digest(source: harness.Process) -> str:
    return source.call("DEBUG", "DIGEST")


def slotward(*arguments: object, environment: dict[str, str], fails: bool = False) -> str:
    status, out, err = run_binary(*arguments, environment=environment)
    assert (status != 0) == fails, f"{arguments}: {status}\n{out}{err}"
    return out + err


@pytest.mark.parametrize("dialect", s3_dialects.ALL)
def test_every_store_takes_a_backup_and_gives_it_back(dialect, source, digest, folder, start_node):
    new = pathlib.Path(folder) / "new"
    with s3_server.Store(dialect=dialect()) as store:
        # The region is not told: the store names it, or does not mind.
        environment = {**store.environment, "AWS_REGION": ""}
        place = ("s3://backups/prod", "--name", "b")
        slotward("backup", *place, "--cluster", source.address, environment=environment)
        assert store.joined == 3 and not store.parts, "parts were joined, and no upload is left open"
        assert store.lost == 1, "the answer that they were is lost, and the backup stands"
        assert "b: intact" in slotward("check", "backup", *place, environment=environment)
        slotward("restore", *place, "--folders", new, environment=environment)
        assert store.refused == 0
    restored = start_node("--dir", new, "--enable-debug-command", "yes")
    assert restored.call("DEBUG", "DIGEST") == digest


def test_a_refusal_says_what_to_do(folder):
    def check(store: s3_server.Store, place: str = "s3://backups", **variables: str) -> str:
        environment = {"HOME": folder, **store.environment, **variables}
        return slotward("check", "backup", place, environment=environment, fails=True)

    with s3_server.Store() as store:
        assert "There is no backup." in check(store)
        assert "NoSuchBucket" in check(store, "s3://another")
        assert "no keys were given" in check(store, AWS_ACCESS_KEY_ID="", AWS_SECRET_ACCESS_KEY="")
        assert "AWS_SECRET_ACCESS_KEY is not" in check(store, AWS_SECRET_ACCESS_KEY="")
        assert "does not begin with http" in check(store, AWS_ENDPOINT_URL_S3="127.0.0.1:9000")
        store.clock_ahead_s = -3600
        text = check(store)
        assert "this machine's clock is 60 minutes ahead of the store's" in text or "59 minutes" in text, text


def quiet_store(dialect=None):
    """A store that is never busy, and loses no answer."""
    store = s3_server.Store(dialect=dialect)
    store.fault, store.lost = lambda _request: False, 1
    return store


def shapes(store):
    """The kinds of requests that change the store: their query parameters, and the headers that matter."""
    matter = (*s3_dialects.OBJECT_HEADERS, "if-")
    return {(request.method, tuple(sorted(request.query)),
             tuple(sorted(pair for pair in request.headers.items() if pair[0].startswith(matter))))
            for request in store.log if request.method != "GET"}


def test_requests_have_the_shape_of_those_of_boto3(source):
    prefix = "a b+c/\u00e4&<%41>~*"
    options = ["--s3-sse-kms-key-id", "alias/backups", "--s3-storage-class", "STANDARD_IA", "--keep", 1]
    with quiet_store(s3_dialects.Amazon()) as ours:
        for name in "ab":
            slotward("backup", f"s3://backups/{prefix}", "--cluster", source.address, "--name", name, *options,
                     environment=ours.environment)
    assert ours.refused == 0 and {key.rpartition("/")[0] for key in ours.objects} == {f"{prefix}/b"}

    with quiet_store(s3_dialects.Amazon()) as theirs:
        client = boto3.client("s3", s3_server.REGION, endpoint_url=theirs.endpoint, aws_access_key_id=s3_server.KEY,
                              aws_secret_access_key=s3_server.SECRET)
        where = {"Bucket": "backups", "Key": f"{prefix}/x"}
        encrypted = where | {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "alias/backups"}
        client.put_object(**encrypted, IfNoneMatch="*", Body=b"x")
        client.put_object(**encrypted, Body=b"x")
        client.put_object(**encrypted, StorageClass="STANDARD_IA", Body=b"x")
        created = client.create_multipart_upload(**encrypted, StorageClass="STANDARD_IA")
        upload = where | {"UploadId": created["UploadId"]}
        part = client.upload_part(**upload, PartNumber=1, Body=b"x")
        client.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
        client.delete_objects(Bucket="backups", Delete={"Objects": [{"Key": where["Key"]}], "Quiet": True})
        client.delete_object(**where)
    assert shapes(ours) == shapes(theirs)


@pytest.mark.parametrize("dialect", [s3_dialects.Amazon, s3_dialects.GoogleCloud])
def test_retention_reports_an_object_that_it_cannot_delete(dialect, start_node):
    node = start_node()
    with quiet_store(dialect()) as store:
        store.locked.add("a/shard-1.rdb")
        for name in "ab":
            words = ["backup", "s3://backups", "--cluster", node.address, "--name", name, "--keep", 1]
            text = slotward(*words, environment=store.environment)
    assert "cannot remove a/shard-1.rdb" in text and "a/incomplete.json" in store.objects


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_download_resumes_only_in_the_same_object(is_replaced, start_node):
    with quiet_store() as store:
        slotward("backup", "s3://backups", "--cluster", start_node().address, "--name", "b",
                 environment=store.environment)

        def cut(request):
            if is_replaced and request.key.endswith(".rdb"):
                store.objects[request.key] += b"x"
            return 10 if request.key.endswith(".rdb") else None

        store.cut = cut
        text = slotward("check", "backup", "s3://backups", "--quick", environment=store.environment, fails=is_replaced)
    assert ("replaced during the download" if is_replaced else "intact") in text
    assert any({"range", "if-match"} <= request.headers.keys() for request in store.log)


@pytest.mark.parametrize("delay_until", ["b/incomplete.json", "b/manifest.json"])
def test_a_name_is_given_to_one_backup(delay_until, start_node):
    """Both runs find the name free. One's reservation arrives while the other writes, or after it has finished."""
    node, both_listed, is_late = start_node(), threading.Barrier(2), threading.Lock()
    with quiet_store() as store, concurrent.futures.ThreadPoolExecutor() as pool:
        def delay(request):
            if request.method == "PUT" and request.key == "b/incomplete.json":
                both_listed.wait(60)
                if is_late.acquire(blocking=False):
                    harness.eventually(lambda: any(done.done() for done in runs) or (
                        delay_until == "b/incomplete.json" and "b/shard-1.rdb" in store.objects), "the other run")

        store.fault, runs = delay, []
        words = ["backup", "s3://backups", "--cluster", node.address, "--name", "b"]
        runs += [pool.submit(run_binary, *words, environment=store.environment) for _ in range(2)]
        (taken, _, _), (refused, _, error) = sorted(run.result() for run in runs)
        assert (taken, refused) == (0, 1) and "already exists" in error
        assert "b/incomplete.json" not in store.objects
        assert "b: intact" in slotward("check", "backup", "s3://backups", environment=store.environment)


def test_a_name_in_a_directory_is_given_to_one_backup(start_node, tmp_path):
    words = ["backup", tmp_path, "--cluster", start_node().address, "--name", "b"]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert sorted(status for status, _, _ in pool.map(lambda _: run_binary(*words), range(4))) == [0, 1, 1, 1]
    assert "b: intact" in slotward("check", "backup", tmp_path, environment={})


def test_a_cut_off_completion_is_repeated(source):
    class CutOff(s3_server.Store):
        def join(self, request):
            self.join = super().join
            return s3_server.XML + "  "

    with CutOff() as store:
        store.lost = 1
        slotward("backup", "s3://backups", "--cluster", source.address, "--name", "b", environment=store.environment)
    assert "b/shard-1.rdb" in store.objects


def test_the_404_of_a_gateway_is_not_a_missing_file(start_node):
    def gateway(request):
        if request.key.endswith(".rdb"):
            raise s3_dialects.Refusal(404, "", "page not found")

    with quiet_store() as store:
        slotward("backup", "s3://backups", "--cluster", start_node().address, environment=store.environment)
        store.fault = gateway
        text = slotward("check", "backup", "s3://backups", environment=store.environment, fails=True)
    assert "returned 404" in text and "is missing" not in text
