# SPDX-License-Identifier: BSD-3-Clause
"""A secured cluster with a web server that has only the role gateway."""

import pytest
from support.secured import SecuredStack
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
    config.write_text(f'[backup]\ntarget = "{secured.folder}/backups"\n')
    with Web(secured, identity=secured.user("webserver", ["gateway"]), config=config) as running:
        yield running


@pytest.fixture(scope="module")
def api(web):
    return web.api()
