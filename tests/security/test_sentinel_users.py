"""A sentinel's users in its configuration file and its ACL file."""

import contextlib
import pathlib

import pytest
import redis

from support.resp import Connection, Error
from support.sentinel_events import lone_sentinel


def accepted(sentinel, user, *passwords):
    with contextlib.closing(Connection(sentinel.port)) as connection:
        return [word for word in passwords if not isinstance(connection.call("AUTH", user, word), Error)]


@pytest.mark.parametrize("place", ["file", "command line", "aclfile"])
def test_a_revoked_password_does_not_return_without_the_directory(folder, place):
    users = pathlib.Path(folder) / "users.acl"
    users.write_text("user default on >old-secret &* +@all\n")
    lines = {"file": ["requirepass old-secret"], "command line": [], "aclfile": [f"aclfile {users}"]}
    sentinel = lone_sentinel(folder, *lines[place])
    if place == "command line":
        sentinel.command += ["--requirepass", "old-secret"]
    try:
        sentinel.start().call("ACL", "SETUSER", "default", "resetpass", ">new-secret", password="old-secret")
        sentinel.call("SENTINEL", "FLUSHCONFIG", password="new-secret")
        assert "old-secret" not in (sentinel.folder / "sentinel.conf").read_text()
        sentinel.kill()
        empty = pathlib.Path(folder) / "empty"
        empty.mkdir()
        sentinel.command += ["--dir", str(empty)]
        assert accepted(sentinel.start(), "default", "old-secret", "new-secret") == ["new-secret"]
    finally:
        sentinel.kill()


def test_the_last_deleted_user_leaves_the_file(folder):
    sentinel = lone_sentinel(folder, "user app on >secret +@all")
    try:
        sentinel.start().call("ACL", "DELUSER", "app")
        sentinel.call("SENTINEL", "FLUSHCONFIG")
        assert "user app" not in (sentinel.folder / "sentinel.conf").read_text()
    finally:
        sentinel.kill()


def test_the_acl_file_is_loaded_and_saved(folder):
    users = pathlib.Path(folder) / "users.acl"
    users.write_text("user app on >one +@all\n")
    sentinel = lone_sentinel(folder, f"aclfile {users}")
    try:
        assert accepted(sentinel.start(), "app", "one", "two") == ["one"]
        users.write_text("user app on >two +nonsense\n")
        with pytest.raises(redis.ResponseError, match="users remain"):
            sentinel.call("ACL", "LOAD")
        users.write_text("user app on >two +@all\n")
        sentinel.call("ACL", "LOAD")
        assert accepted(sentinel, "app", "one", "two") == ["two"]
        sentinel.call("ACL", "SETUSER", "other", "on", ">three")
        sentinel.call("ACL", "SAVE")
        sentinel.kill()
        assert accepted(sentinel.start(), "app", "one", "two") == ["two"]
        assert accepted(sentinel, "other", "three") == ["three"]
    finally:
        sentinel.kill()
