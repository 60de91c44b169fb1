# SPDX-License-Identifier: BSD-3-Clause
"""The members of an etcd cluster that a client uses: configured ones, and discovered ones.

Members are matched by ID, because a configured URL can differ from the advertised one. A discovered
URL receives requests only after the expected member has responded there.
"""

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import grpc.aio

from gateway.errors import ConfigError
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd_config import EtcdConfig, parse_url
from gateway.rpc.etcd_member import STATUS, TRY_S, Member, is_denial
from gateway.rpc.grpc_errors import cause

log = logging.getLogger(__name__)

PROBE_S = 2 * TRY_S
FOREIGN = "belongs to another etcd cluster"


class Members:
    """``file`` keeps the discovered URLs, so that a restart survives the replacement of all
    configured members."""

    def __init__(self, config: EtcdConfig, file: Path | None = None) -> None:
        self._config = config
        self._file = file if config.discovery else None
        # Connections stay open until close(), because requests can be in flight on any of them.
        self._by_url: dict[str, Member] = {}
        self._configured = [self._connect(url) for url in config.endpoints]
        if any(not m.address.tls and not m.address.endpoint.is_local for m in self._configured):
            log.warning(
                "etcd is used without TLS, so damage in the network can change the metadata; "
                "see `copygate manual security`"
            )
        self._saved = self._load()
        self._obsolete: list[Member] = []
        self.usable = [*dict.fromkeys([*self._configured, *map(self._connect, self._saved)])]
        """The members that receive requests, in this order. Never empty."""
        self.current = self.usable[0]
        self.names: dict[str, str] = {}
        """Of the members that etcd has listed, by URL."""

    async def close(self) -> None:
        await asyncio.gather(*(member.close() for member in self._by_url.values()))

    def leave(self, member: Member) -> None:
        """Selects the next member, unless a concurrent request has already left this one.

        Otherwise two requests that fail on the same member would skip the next one.
        """
        if self.current is member:
            self.current = self.usable[(self.usable.index(member) + 1) % len(self.usable)]

    async def refresh(self) -> dict[str, str]:
        """Probes the members and updates ``usable``. Returns each problem by URL, or ""."""
        found = await _probe(dict.fromkeys([*self._configured, *self.usable]))
        listing = await self._list(found)
        if listing is None:
            return {member.url: problem for member, problem in found.items()}
        cluster_id = listing.header.cluster_id
        missing = await self._discover(listing, found) if self._config.discovery else {}
        foreign = {m for m in found if m.cluster_id not in (0, cluster_id) and not found[m]}
        found |= dict.fromkeys(foreign, FOREIGN)
        confirmed = [m for m in found if m in self._configured or m.cluster_id == cluster_id]
        kept = [m for m in found if m in confirmed or m in self.usable]
        self._use([m for m in kept if m not in foreign and not m.is_learner])
        return {member.url: problem for member, problem in found.items()} | missing

    async def _list(self, found: dict[Member, str]) -> et.MemberListResponse | None:
        """Requests the member list, from the cluster to which most of the members belong."""
        votes = Counter(member.cluster_id for member in found if not found[member])
        for member in sorted(found, key=lambda m: (-votes[m.cluster_id], m is not self.current)):
            if found[member] or member.is_learner:
                continue
            try:
                request = et.MemberListRequest()
                return await member.ask(
                    "Cluster/MemberList", request, et.MemberListResponse, PROBE_S
                )
            except grpc.aio.AioRpcError as error:
                log.debug("cannot list the etcd members at %s: %s", member.url, cause(error))
        return None

    async def _discover(
        self, listing: et.MemberListResponse, found: dict[Member, str]
    ) -> dict[str, str]:
        """Makes ``found`` match the listing. Returns the problems of members without a URL."""
        missing: dict[str, str] = {}
        listed: set[Member] = set()
        for entry in listing.members:
            advertised = [url for url in entry.client_urls if self._is_acceptable(url)]
            addresses = set(map(parse_url, advertised))
            ours = [m for m in self._configured if m.id == entry.id or m.address in addresses]
            if advertised and all(found[m] for m in ours):
                candidates = list(map(self._connect, advertised))
                found |= await _probe(m for m in candidates if m not in found)
                best = min(candidates, key=lambda m: (bool(found[m]), m.id != entry.id))
                ours = ours if ours and found[best] else [best]
            if not ours and entry.client_urls:
                missing[entry.client_urls[0]] = "advertises no usable client URL"
            elif not ours and not entry.is_learner:
                missing[",".join(entry.peer_urls)] = "was added to etcd but has not started"
            listed.update(ours)
            self.names.update((member.url, entry.name) for member in ours)
        obsolete = [m for m in self._configured if m not in listed and found[m]]
        for member in set(obsolete) - set(self._obsolete):
            log.warning("%s is unreachable and not listed by etcd; update --etcd", member.url)
        self._obsolete = obsolete
        for member in set(found) - listed:
            if member in obsolete or member not in self._configured:
                del found[member]
        return missing

    def _is_acceptable(self, url: str) -> bool:
        """Rejects a URL that would drop TLS, or that is valid only on the member's machine."""
        try:
            address = parse_url(url)
        except ConfigError:
            return False
        configured = [member.address for member in self._configured]
        return (
            not address.endpoint.is_wildcard
            and any(address.tls == one.tls for one in configured)
            and (not address.endpoint.is_local or any(one.endpoint.is_local for one in configured))
        )

    def _use(self, members: list[Member]) -> None:
        if not members:
            return
        for member in members:
            if member not in self.usable and member not in self._configured:
                log.info("discovered the etcd member %s", member.url)
        # Obsolete URLs come last. etcd may be rebuilt there, and then they are the only way in.
        self.usable = [*dict.fromkeys([*members, *self._obsolete])]
        if self.current not in members:
            self.current = members[0]
        self._save([member.url for member in members if member not in self._configured])

    def _connect(self, url: str) -> Member:
        if url not in self._by_url:
            self._by_url[url] = Member(url, self._config)
        return self._by_url[url]

    def _load(self) -> list[str]:
        """The saved URLs, unless the configured ones have changed since."""
        if self._file is None:
            return []
        try:
            saved = json.loads(self._file.read_bytes())
            if saved["configured"] == sorted(self._config.endpoints):
                return [url for url in saved["discovered"] if self._is_acceptable(url)]
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.warning("ignoring the list of etcd members in %s: %s", self._file, error)
        return []

    def _save(self, urls: list[str]) -> None:
        if self._file is None or urls == self._saved:
            return
        self._saved = urls
        content = {"configured": sorted(self._config.endpoints), "discovered": urls}
        new = self._file.with_name(f"{self._file.name}.new")
        try:
            new.write_text(json.dumps(content))
            new.replace(self._file)
        except OSError as error:
            log.warning("cannot save the list of etcd members in %s: %s", self._file, error)


async def _probe(members: Iterable[Member]) -> dict[Member, str]:
    """Updates each member's IDs. Returns why it does not respond, or ""."""

    async def probe(member: Member) -> tuple[Member, str]:
        try:
            status = await member.ask(STATUS, et.StatusRequest(), et.StatusResponse, PROBE_S)
        except grpc.aio.AioRpcError as error:
            # Some versions of etcd report their status only to the root user.
            return member, "" if is_denial(error) else cause(error, PROBE_S)
        member.id, member.cluster_id = status.header.member_id, status.header.cluster_id
        member.is_learner = status.is_learner
        return member, ""

    return dict(await asyncio.gather(*map(probe, members)))
