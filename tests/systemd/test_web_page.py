# SPDX-License-Identifier: BSD-3-Clause
"""From the link that `copygate setup` prints to a disk for Windows, with only a browser."""

import hashlib
import re
import ssl

import pytest
from support.libiscsi import Session
from support.machines import disk_options
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)


def fingerprint(network, machine):
    served = network.call(lambda: ssl.get_server_certificate((machine.address, 6780)))
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(served)).hexdigest()


def browse(link, host):
    """Returns the Windows script and the CHAP secret of a new volume."""
    from playwright.sync_api import expect  # `make test` does not install Playwright
    from support.browsing import chromium, follow, log_in, overflowing_tables, screenshot

    # The user accepts the warning, after comparing the fingerprint.
    with chromium(host) as browser, browser.new_context(ignore_https_errors=True) as context:
        context.set_default_timeout(LIMIT_S * 1000)
        page = context.new_page()
        log_in(page, link)
        expect(page.locator("#health")).to_contain_text("Healthy")
        follow(page, "Create and connect the first one")
        page.locator("[name=name]").fill("sql")
        page.get_by_label("Size").fill("1 GB")
        screenshot(page, "setup-form")
        follow(page, "Create and connect", "button")
        expect(page.locator("#target").get_by_text("serving")).to_have_count(3)
        screenshot(page, "setup-exported")
        secret = page.locator("#secret pre").inner_text()
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        script = download.value.path().read_text()
        for name in page.locator("header nav a").all_inner_texts():
            with page.expect_navigation():
                page.locator("header nav").get_by_role("link", name=name, exact=True).click()
            assert not overflowing_tables(page), name
            screenshot(page, f"setup-{name}")

        follow(page, "Log out", "button")
        screenshot(page, "setup-login")
        page.goto(link)
        expect(page.locator("#login [role=alert]")).to_contain_text("it was used")
    return script, secret


def test_link_of_setup_leads_to_a_volume_with_three_paths_and_its_windows_script(network):
    with network:
        one, two, three = machines = network.add(1, 2, 3, disks=1)
        printed = one.run(f"copygate setup {disk_options(1)}").stdout
        print(printed)
        link, token = re.search(r"https://\S+#\S+", printed)[0], printed.split()[-1]
        assert fingerprint(network, one) in printed
        for machine in (two, three):
            web = machine.copygate(f"setup --join {disk_options(1)}", token)["web"]
            assert web["link"].startswith(f"https://{machine.address}:6780/login#")
            assert web["fingerprint"] == fingerprint(network, machine)

        # node1 restarts its web server when it learns of the third machine.
        one.run("copygate setup; systemctl start copygate-web")
        script, secret = network.call(lambda: browse(link, one.address))
        assert "IsMultipathEnabled = $true" in script
        assert re.findall(r"Address = '([\d.]+)'", script) == [m.address for m in machines]
        target = re.search(r"\$target = '(.*)'", script)[1]
        for portal in (f"{machine.address}:3260" for machine in machines):
            network.call(lambda: Session(portal, target, chap=("initiator", secret)).logout())  # noqa: B023

        one.copygate("volume create single 1G")
        one.copygate(f"iscsi export single --portal {one.address} --allow-remote --anyone")
        before = fingerprint(network, two)
        two.copygate("user renew --identity /var/lib/copygate-identity")
        wait_until(lambda: fingerprint(network, two) != before, "the new certificate", interval=1)
        again = two.copygate("setup")
        assert again["web"] == {
            "url": "https://10.0.0.2:6780",
            "fingerprint": fingerprint(network, two),
        }
        assert "export of /single would stop with the machine node1" in " ".join(again["summary"])
        # By its name too, and a client that knows the cluster's authority accepts it.
        two.run(
            "curl --fail --silent --cacert /var/lib/copygate-identity/ca-cert.pem "
            "--resolve node2:6780:10.0.0.2 https://node2:6780/login"
        )
