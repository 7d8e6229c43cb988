"""A short walk through the manual's procedures. `make test-lifecycle` takes the long ones."""

import pytest

from long.lifecycle import walk
from long.lifecycle.network import in_own_process
from support import netns, seeds

pytestmark = [pytest.mark.privileged, pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not()))]
PROCEDURES = ["replace_machine", "replace_sentinel", "replace_node", "change_address"]


def test_a_deployment_survives_what_it_claims_after_its_members_change(tmp_path):
    result = in_own_process(walk.run, tmp_path, seeds.seed(1), 5, PROCEDURES)
    assert not result.faults, f"{result.deployment}: {result.steps}; the logs are in {tmp_path}"
    assert len(result.steps) == 5
