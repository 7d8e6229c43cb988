"""Backups in stores that speak S3's protocol, each in its own dialect, and what is said when one refuses."""

import pathlib
from collections.abc import Iterator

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


def slotward(*arguments: object, environment: dict[str, str], fails: bool = False) -> str:
    status, out, err = run_binary(*arguments, environment=environment)
    assert (status != 0) == fails, f"{arguments}: {status}\n{out}{err}"
    return out + err


@pytest.mark.parametrize("dialect", s3_dialects.ALL)
def test_every_store_takes_a_backup_and_gives_it_back(dialect, source, folder, start_node):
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
    assert restored.call("DEBUG", "DIGEST") == source.call("DEBUG", "DIGEST")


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
