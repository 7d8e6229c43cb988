"""The same random commands to us and to the oldest and the newest supported Redis: the same replies.

The seed follows from the test's name. `make conformance` sends many more, to other servers too.
"""

import pytest

from conformance import diff_table
from conformance.runner import Pair, episodes, is_explained, start_pair
from support import harness, seeds

EPISODES = 4
PAIRS = [(peer, mode) for peer in ("redis-7.0", harness.newest_redis()) for mode in ("alone", "cluster")]


@pytest.fixture(scope="module", params=PAIRS, ids=" ".join)
def servers(request, tmp_path_factory):
    peer, mode = request.param
    ours, theirs = start_pair(tmp_path_factory.mktemp("pair"), harness.peers()[peer], mode == "cluster")
    yield peer, ours, theirs
    harness.assert_no_panic([ours])
    for process in (ours, theirs):
        process.kill()


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("seed", range(4))
def test_replies_are_the_same(servers, seed, protocol):
    pair = Pair(*servers, protocol)
    drawn = episodes(seeds.seed(seed), pair.known(), pair.peer)
    for _ in range(EPISODES):
        commands = next(drawn)
        if pair.run(commands) is not None:
            commands, found = pair.shrink(commands)
            assert found is None, (commands[-8:], found)
            pytest.fail("a difference that does not come again")
    pair.close()


@pytest.mark.skipif("redis-8.8" not in harness.peers(), reason="Redis 8.8 is installed only where micromamba is")
@pytest.mark.parametrize("protocol", [2, 3])
def test_options_from_the_table_get_the_same_replies(folder, protocol):
    processes = start_pair(folder, harness.peers()["redis-8.8"], cluster=False)
    pair = Pair("redis-8.8", *processes, protocol)
    found = list(diff_table.differences(pair, seeds.generator(protocol), is_explained))
    for process in processes:
        process.kill()
    assert pair.compared > 4000 and not found, "\n".join(map(str, found))
