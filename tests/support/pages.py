"""Reads the code blocks of the manual's pages."""

import re

from support.harness import ROOT


def blocks(page):
    """Each fenced block of a page: the heading above it, its language, its lines."""
    section, language, lines = "", None, []
    # Some pages have a namesake among the internals.
    (path,) = (path for path in ROOT.glob(f"docs/*/{page}.md") if path.parent.name != "internals")
    for line in path.read_text().splitlines():
        if line.strip().startswith("```"):
            if language is None:
                language, indent, lines = line.strip()[3:], len(line) - len(line.lstrip()), []
            else:
                yield section, language, lines
                language = None
        elif language is not None:
            lines.append(line[indent:])
        elif line.startswith("##"):
            section = line.lstrip("# ")


def commands(lines):
    """The commands of a block, each with the comment behind it."""
    text = "\n".join(lines).replace("\\\n", " ")
    for line in text.splitlines():
        command, _, comment = re.sub(r"\s#\s", "\0", f" {line}", count=1).partition("\0")
        if command.strip():
            yield command.strip(), comment.strip()
