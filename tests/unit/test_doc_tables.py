# SPDX-License-Identifier: BSD-3-Clause
"""The lists and tables in the manual that repeat the code, or other pages, agree with them."""

import re

import pytest
from chaos.availability import table as availability
from support.tools import ROOT

from gateway.mds.store import Space

DOCS = ROOT / "docs"
DECISIONS = DOCS / "internals/decisions"
RECORDS = {int(path.name[:4]): path for path in sorted(DECISIONS.glob("0*.md"))}


def section(page, heading):
    text = (ROOT / page).read_text()
    return text.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def index_rows():
    """Number, title, file and later changes of each decision."""
    row = r"^\| (\d+) \| \[(.*)\]\((.*?)\) \|(.*)"
    return re.findall(row, (DECISIONS / "README.md").read_text(), re.M)


def relations(label):
    """Pairs of a record and each record that its paragraph with this label links to."""
    return {
        (number, int(other))
        for number, path in RECORDS.items()
        for paragraph in path.read_text().split("\n\n")
        if paragraph.startswith(f"**{label}**")
        for other in re.findall(r"\]\((\d{4})-", paragraph)
    }


def test_decision_index_has_each_record_with_its_title():
    listed = [(f"# {number}. {title}", name) for number, title, name, _ in index_rows()]
    assert listed == [(path.read_text().split("\n")[0], path.name) for path in RECORDS.values()]


@pytest.mark.parametrize(
    ("passive", "active"), [("Amended by", "Amends"), ("Replaced by", "Replaces")]
)
def test_changed_decision_is_marked_in_both_records_and_the_index(passive, active):
    changed = relations(passive)
    assert changed == {(earlier, later) for later, earlier in relations(active)}
    assert all(earlier < later for earlier, later in changed)
    assert changed == {
        (int(number), int(later))
        for number, _, _, changes in index_rows()
        for numbers in re.findall(rf"{passive} ([\d, ]+)", changes)
        for later in re.findall(r"\d+", numbers)
    }


def test_each_key_space_has_one_row():
    tables = section("docs/internals/formats.md", "The metadata store")
    tables += section("docs/internals/filesystem.md", "Records")
    assert sorted(map(int, re.findall(r"^\| (\d+) ", tables, re.M))) == sorted(Space)


def test_readme_table_links_to_each_page_of_the_manual():
    linked = set(re.findall(r"\(docs/([\w-]+\.md)\)", section("README.md", "Documentation")))
    assert {page.name for page in DOCS.glob("*.md")} - linked == set()


def releases():
    """Those of the changelog, from the newest."""
    return re.findall(r"^## (.*)", (ROOT / "CHANGELOG.md").read_text(), re.M)


def test_each_release_but_the_first_has_upgrade_steps_in_the_changelog():
    for release in releases()[:-1]:
        headings = re.findall(r"^### (Upgrading.*)", section("CHANGELOG.md", release), re.M)
        assert headings == [f"Upgrading to {release}"]


def test_upgrading_has_a_row_and_no_section_for_each_release():
    rows = re.findall(r"^\| (\d\.\d+\.\d+) ", section("docs/upgrading.md", "Releases"), re.M)
    assert rows == releases()[::-1]
    assert not re.findall(r"^#+ .*\d\.\d.*", (DOCS / "upgrading.md").read_text(), re.M)


def test_each_release_has_the_same_date_in_the_changelog_and_in_upgrading():
    dates = dict(re.findall(r"^\| (\S+) \| (\S+) ", section("docs/upgrading.md", "Releases"), re.M))
    for release in releases()[1:]:
        assert section("CHANGELOG.md", release).startswith(f"\nReleased on {dates[release]}.\n")


def test_changelog_begins_with_the_version_that_is_built():
    assert f"version: '{releases()[0]}'" in (ROOT / "meson.build").read_text()


def test_the_availability_table_is_the_one_that_is_tested():
    assert f"\n\n{availability.markdown()}\n" in section("docs/guarantees.md", "Availability")
