"""A moment of `make torture`: random commands on several connections, and all views of the data agree."""

import pytest

from long.torture import VARIANTS, torture
from support import seeds


@pytest.mark.parametrize("variant", list(VARIANTS))
def test_all_views_agree(variant):
    done, checks, events = torture(0.1, seeds.seed("test"), variant, connections=4, record=True)
    assert done > 100 and checks >= 2
