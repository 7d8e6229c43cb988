"""Chromium for tests of pages, and what holds for every page of ours."""

import contextlib
import os
import pathlib
import shutil

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
AXE = ROOT / "crates/access/console/node_modules/axe-core/axe.min.js"
# Without them Chromium asks Google's servers for this and that at each start.
QUIET = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
         "--disable-component-update", "--disable-sync"]


def _chromium():
    names = [os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome"]
    found = next(filter(None, map(shutil.which, names)), None)
    if not found:
        pytest.skip("no Chromium here: `make test-tools` installs it on Debian; or name it in CHROMIUM")
    return found


class Browser:
    """Opens pages and remembers what went wrong in them."""

    def __init__(self, chromium):
        self.chromium = chromium
        self.problems = []

    @contextlib.contextmanager
    def page(self, width=1280, height=800, scheme="light", scale=1):
        context = self.chromium.new_context(viewport={"width": width, "height": height}, color_scheme=scheme,
                                            device_scale_factor=scale, locale="en-GB")
        # Generous: the machine may be busy with a build.
        context.set_default_timeout(30_000)
        page = context.new_page()
        page.on("pageerror", lambda error: self.problems.append(str(error)))
        page.on("console", lambda message: self._heard(message))
        page.on("dialog", lambda dialog: (self.problems.append(f"a script ran: {dialog.message}"), dialog.dismiss()))
        try:
            yield page
        finally:
            context.close()
        assert not self.problems, self.problems

    def _heard(self, message):
        # The browser complains of every status from 400 on; what it means, the page says.
        if message.type == "error" and "Failed to load resource" not in message.text:
            self.problems.append(message.text)


@contextlib.contextmanager
def browser():
    """A Chromium of its own, ended afterwards."""
    # `make test` loads the console's fixtures without installing Playwright.
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(
            executable_path=_chromium(), args=QUIET,
            # Root cannot have the sandbox.
            chromium_sandbox=os.geteuid() != 0)
        try:
            yield Browser(chromium)
        finally:
            chromium.close()


def assert_accessible(page, where):
    """axe-core finds nothing serious. It gets in as the debugger's code, so the page's policy stays as it is."""
    if not page.evaluate("typeof axe === 'object'"):
        page.evaluate(AXE.read_text())
    found = page.evaluate("""async () => (await axe.run(document, {resultTypes: ['violations']})).violations
        .filter((one) => ['serious', 'critical'].includes(one.impact))
        .map((one) => [one.id, one.nodes.slice(0, 3).map((node) => [node.html.slice(0, 200), node.failureSummary])])""")
    assert not found, f"{where}: {found}"
