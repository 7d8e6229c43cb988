"""The tools say so when Redis ends their snapshot because of the writes during it."""

import subprocess

from support import harness
from support.harness import HOST, eventually


def test_a_backup_names_the_output_buffer_limit_of_redis(start_peer, folder):
    source = start_peer(harness.newest_redis(), "--repl-diskless-sync-delay", 0, "--rdb-key-save-delay", 1_000_000,
                        "--repl-backlog-size", "16kb")
    source.call("CONFIG", "SET", "client-output-buffer-limit", "replica 64kb 0 0")
    source.call("MSET", *range(60))
    words = [harness.BINARY, "backup", f"{folder}/store", "--cluster", f"{HOST}:{source.port}"]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as backup:
        eventually(lambda: source.info("persistence")["rdb_bgsave_in_progress"], "the snapshot")
        source.call("SET", "large", "x" * 1_000_000)
        error = backup.communicate(timeout=50)[1]
    assert backup.returncode == 1 and "client-output-buffer-limit" in error, error
    assert source.info("stats")["sync_full"] == 1, "another attempt would fail too"
