"""The console's view of two regions."""

from support.active import active_regions
from support.browser import assert_accessible
from support.harness import HOST
from support.regions import disconnected, two_regions


def test_roles_lag_and_a_failed_link_are_shown(folder, console, chromium):
    with two_regions(folder, (0, 0)) as (east, west), chromium.page() as page:
        page.goto(f"http://{HOST}:{console(*west.nodes).port}/console/#regions")
        page.get_by_role("heading", name="west (this region)").wait_for()
        page.get_by_role("cell", name="1 of 1").wait_for()
        page.get_by_role("region", name="Shards of the primary").get_by_text(east.nodes[0].address).wait_for()
        assert_accessible(page, "regions")
        west.switch()
        page.get_by_role("region", name="Shards of the primary").get_by_text(west.nodes[0].address).wait_for()
        page.get_by_role("region", name="Shards of the follower").get_by_text(east.nodes[0].address).wait_for()
        page.get_by_role("region", name="Shards of the primary").get_by_text("unknown").wait_for(state="detached")
        with disconnected(east, west):
            page.get_by_role("region", name="Shards of the primary").get_by_text("unknown").wait_for()


def test_active_regions_show_their_metadata_and_conflicts(folder, console, chromium):
    with active_regions(folder, (0, 0)) as (east, west), chromium.page() as page:
        page.goto(f"http://{HOST}:{console(*west.nodes).port}/console/#regions")
        for region in (west, east):
            shards = page.get_by_role("region", name=f"Shards of {region.name}")
            for text in (region.nodes[0].address, "Lag", "Metadata", "Conflicts"):
                shards.get_by_text(text).wait_for()
        assert_accessible(page, "regions")
        with disconnected(east, west):
            page.get_by_text("cannot reach region east").wait_for()
