# SPDX-License-Identifier: BSD-3-Clause
"""`copygate manual`: prints the manual that is installed with this version."""

import difflib
from pathlib import Path

import click

from gateway.cli.app import App, pass_app, table
from gateway.errors import NotFoundError
lazy from gateway.daemon.child import package_folder

DEBIAN_DIRECTORY = Path("/usr/share/doc/copygate")


def _pages() -> dict[str, Path]:
    """The installed pages by name. The Debian package has them outside the Python package."""
    for directory in (package_folder() / "share/docs", DEBIAN_DIRECTORY):
        if paths := sorted(directory.rglob("*.md"), key=lambda path: (len(path.parts), path)):
            return {str(path.relative_to(directory).with_suffix("")): path for path in paths}
    raise NotFoundError(
        "the manual is not installed",
        hint=f"slim container images omit {DEBIAN_DIRECTORY}; read it on another machine",
    )


def _title(path: Path) -> str:
    return path.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")


@click.command()
@click.argument("page", required=False)
@pass_app
def manual(app: App, page: str | None) -> None:
    """Print a page of the manual.

    Without PAGE, this command lists the pages. They are in Markdown, and PAGE can also be the
    target of a link, such as nbd.md#tls.

    \b
    copygate manual
    copygate manual iscsi | less
    """
    pages = _pages()
    if page is None:
        # The decision records have their own index, and would outnumber the other pages.
        titles = {name: _title(path) for name, path in pages.items() if not path.stem[0].isdigit()}
        app.emit(titles, lambda: table(("PAGE", "TITLE"), titles.items(), ""))
        return
    name = page.partition("#")[0].removeprefix("docs/").removesuffix(".md")
    if name not in pages:
        near = difflib.get_close_matches(name.lower(), pages, n=1)
        raise NotFoundError(
            f"the manual has no page '{page}'",
            hint=f"did you mean '{near[0]}'?" if near else "`copygate manual` lists the pages",
        )
    text = pages[name].read_text(encoding="utf-8")
    app.emit({name: text}, lambda: click.echo(text.encode(), nl=False))
