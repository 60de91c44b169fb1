# SPDX-License-Identifier: BSD-3-Clause
"""Links between the pages of the manual, and references to them from the source, resolve."""

import re

from support.tools import ROOT

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
SOURCES = ("bench", "csrc", "gateway", "packaging", "systemd", "udev")


def prose(page):
    """The text without fenced code blocks."""
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def anchors(page):
    """The anchors that GitHub gives the headings."""
    headings = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page):
    """The file and the anchor of each relative link."""
    for link in re.findall(r"\]\(([^)\s]+)\)", prose(page)):
        if "://" not in link:
            path, _, anchor = link.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


def test_links_lead_to_existing_files_and_headings():
    broken = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


def test_the_manual_links_only_to_what_the_package_ships_with_it():
    manual = ROOT / "docs"
    targets = {target for page in manual.rglob("*.md") for target, _ in links(page)}
    assert {target for target in targets if not target.is_relative_to(manual)} == set()


def test_every_page_is_in_an_index():
    indexes = [page for page in PAGES if page.name == "README.md"]
    listed = {target for index in indexes for target, _ in links(index)}
    assert set(PAGES) - listed - {ROOT / "README.md"} == set()


def test_source_refers_only_to_existing_pages():
    files = [file for name in SOURCES for file in (ROOT / name).rglob("*") if file.is_file()]
    missing = [
        f"{file.relative_to(ROOT)}: {page}"
        for file in files
        if file.suffix != ".pyc"
        for page in re.findall(r"\bdocs/[\w/.-]+\.md", file.read_text(errors="replace"))
        if not (ROOT / page).exists()
    ]
    assert not missing, "\n".join(missing)
