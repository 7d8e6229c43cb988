"""No failure of a TCP proxy between the members gives a shard two masters: `make test-partitions`."""

import itertools

import pytest

from long.consistency import proxies


@pytest.mark.real_timing
@pytest.mark.parametrize("program", proxies.PROGRAMS)
def test_no_cut_of_a_proxy_makes_a_second_master(tmp_path, program):
    assert proxies.run(tmp_path, program, itertools.product(proxies.LOSSES, proxies.ORDERS)) == {}
