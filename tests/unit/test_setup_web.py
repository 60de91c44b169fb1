# SPDX-License-Identifier: BSD-3-Clause
"""Where `copygate setup` puts the web page, and what its summary says about exports."""

import tomllib
from dataclasses import replace

import pytest
from support.setup_facts import FIRST, JOIN, SECRETS, blank, finish, joined, remote

from gateway.health.single_paths import SinglePathExport
from gateway.setup import layout, summary
from gateway.setup.model import Cluster

NEW = Cluster(secrets=SECRETS, serves_web=True)


def page(address):
    return {"listen": f"{address}:6780", "tls_cert": "/var/lib/copygate-identity/identity.pem"}


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("number", [2, 4])
def test_only_the_servers_of_a_new_cluster_open_their_port(number, is_new):
    cluster = remote(number - 1)
    cluster = replace(cluster, cluster=replace(cluster.cluster, serves_web=is_new))
    table = finish(JOIN, joined(number, cluster)).config["web"]
    assert table == (page("10.0.0.2") if is_new and number == 2 else {})


@pytest.mark.parametrize("line", ['listen = "127.0.0.1:80"', "behind_proxy = true"])
def test_table_that_says_where_the_page_is_stays(line):
    text = f"[web]\n{line}\n"
    facts = blank(cached=NEW, files={layout.CONFIG: text}, config=tomllib.loads(text))
    assert finish(FIRST, facts).config["web"] == tomllib.loads(line)


def test_page_follows_a_new_address_unless_the_user_has_moved_it():
    def wanted(facts):
        servers = (replace(facts.cached.servers[0], address="10.0.0.9"),)
        return layout.settings(facts.machine, replace(facts.cached, servers=servers), facts)["web"]

    facts = finish(FIRST, blank(cached=NEW))
    assert facts.config["web"] == page("10.0.0.1")
    assert wanted(facts) == page("10.0.0.9")
    moved = replace(facts, config={**facts.config, "web": page("0.0.0.0")})  # noqa: S104
    assert wanted(moved) == facts.applied.settings["web"]  # which changes nothing


def test_summary_names_an_export_with_one_path():
    cluster = remote(3)
    cluster.status.single_path_exports = [SinglePathExport("/sql", "node2")]
    lines = summary.describe(cluster.cluster, cluster.status)
    assert "/sql would stop with the machine node2" in lines[1]
    assert summary.is_redundant(cluster.cluster, cluster.status)
