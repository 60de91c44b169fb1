# SPDX-License-Identifier: BSD-3-Clause
"""A secured cluster with a web server that has only the role gateway, and a browser."""

import pytest
from support.process import free_address
from support.secured import SecuredStack
from support.up import Up
from support.waiting import LIMIT_S
from support.web import Web

from gateway.library.connection import Connection


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with SecuredStack(tmp_path_factory.mktemp("c")) as stack:
        yield stack


@pytest.fixture(scope="module")
def cluster(secured):
    return Connection(secured.session)


@pytest.fixture(scope="module")
def web(secured):
    config = secured.folder / "web.toml"
    config.write_text(f'[backup]\ntarget = "{secured.folder}/backups"\nstreams = 2\nrate = "1G"\n')
    with Web(secured, identity=secured.user("webserver", ["gateway"]), config=config) as running:
        yield running


@pytest.fixture(scope="module")
def api(web):
    return web.api()


@pytest.fixture(scope="module")
def browser():
    from support.browsing import chromium  # `make test` does not install Playwright

    with chromium() as launched:
        yield launched


@pytest.fixture
def page(browser):
    faults = []
    with browser.new_context() as context:
        context.set_default_timeout(LIMIT_S * 500)
        opened = context.new_page()
        opened.on("pageerror", faults.append)
        opened.on("console", lambda m: "Security Policy" in m.text and faults.append(m.text))
        yield opened
    assert not faults


@pytest.fixture
def up(tmp_path, page, tmp_path_factory):
    from support.browsing import log_in

    iscsi = ("--iscsi", free_address(), "--run-dir", str(tmp_path_factory.mktemp("i")))
    with Up(tmp_path, "--web", free_address(), *iscsi, volumes=()) as running:
        log_in(page, running.ready["web_login"])
        yield running
        assert running.daemon.stop() == 0
    assert "Traceback" not in running.answer.read_text()
