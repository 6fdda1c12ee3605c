"""Takes commands from the manual, so that the test types what a reader would."""

import re
import textwrap

from commands import ROOT, expect

FENCED = re.compile(r"^ *```\w*\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
INDENTED = re.compile(r"(?<=\n\n)(?: {4,}\S.*\n)+")


def block(page: str, words: str) -> str:
    """The one block of a page below docs/ that has these words, without its example output."""
    text = (ROOT / "docs" / page).read_text()
    blocks = FENCED.findall(text) + INDENTED.findall(FENCED.sub("", text))
    found = {commands_of(textwrap.dedent(one)) for one in blocks}
    found = {one for one in found if words in one}
    expect(len(found) == 1, f"docs/{page} has {len(found)} different blocks with `{words}`")
    return found.pop()


def commands_of(text: str) -> str:
    """In a block with prompts, only the lines after a prompt are commands."""
    prompted = re.findall(r"^\$ ((?:.*\\\n)*.*\n)", text, re.MULTILINE)
    return "".join(prompted) or text
