# SPDX-License-Identifier: BSD-3-Clause
"""Runs the `iscsi` commands, and compares their exit status and output with the model."""

import json

from chaos.exports.hosts import eventually, expect, holder_of
from chaos.exports.initiators import admitted
from chaos.exports.model import predict
from chaos.exports.state import FLOATING_ADDRESS, OCCUPIED

_OLD_REPORTS = ("copygate-portal is not running", "hosts are logged in")
"""What --floating says until the gateways have reported the previous step."""


def run_command(site, hosts, step, before):
    """Returns whether every running gateway has confirmed the change."""
    state, refusal = predict(before, step)

    def run():
        done = site.copygate(step.machine, "iscsi", step.action, *step.words, "--json", status=None)
        return done.returncode, json.loads(done.stdout or "{}"), repr(done.stdout + done.stderr)

    def query():
        status, result, printed = run()
        assert status == 0, f"exit status {status}: {printed}"
        _QUERIES[step.action](hosts, step, state, result)

    def run_with_current_reports():
        outcome = run()
        expect(not any(text in outcome[2] for text in _OLD_REPORTS), outcome[2])
        return outcome

    if step.action in _QUERIES and not refusal:
        eventually(query, interval=1)
        return True
    is_first = "--floating" in step and not before.floating_target()
    status, result, printed = eventually(run_with_current_reports) if is_first else run()
    if refusal:
        assert status and "changed" not in result, f"not refused, although {refusal}: {printed}"
        return True
    targets = [t for one in (before, state) if (t := one.target_of(one.volume(step.name)))]
    degraded = any(state.is_degraded(one) or state.is_draining(one) for one in targets)
    may_fail = degraded or (
        step.action == "export" and (OCCUPIED in targets[-1].portals or state.volume(step.name).nbd)
    )
    assert status == 0 or (may_fail and "changed" in result), f"exit status {status}: {printed}"
    named = [one["gateway"] for one in result.get("unconfirmed", ())]
    late = [name for name in named if state.gateways[name].running]
    assert degraded or not late, f"{late} did not confirm: {printed}"
    return not late


def check_records(site, state):
    """`list` must show exactly the exports of the model, and eventually the true holder."""
    listed = json.loads(site.copygate("admin", "iscsi", "list", "--json").stdout)["exports"]
    found = {
        export["iqn"]: {
            "luns": {
                u["lun"]: (u["volume"], u["block_size"], u["read_only"], not u["shared"])
                for u in export["luns"]
            },
            "gateways": {g["gateway"]: (g["group"], set(g["portals"])) for g in export["gateways"]},
            "acl": set(export["acl"]),
            "floating": export.get("floating"),
            **{
                key: export[key]
                for key in ("chap_users", "mutual_user", "anyone", "discovery_chap")
            },
        }
        for export in listed
    }
    assert found.keys() == state.targets.keys(), f"{[*found]} are listed, not {[*state.targets]}"
    for iqn, target in state.targets.items():
        for key, expected in _record(site, state, target).items():
            assert found[iqn][key] == expected, f"{iqn} has {key} {found[iqn][key]}, not {expected}"
    named = [g["gateway"] for one in listed for g in one["gateways"] if g.get("holds_address")]
    holders = [holder.name] if (holder := holder_of(site, state)) else []
    expect(named == holders, f"{named} are listed with the floating address, not {holders}")


def _record(site, state, target):
    return {
        "luns": {
            number: (f"/{volume.name}", volume.block_size, lun.read_only, lun.is_exclusive)
            for number, lun in target.luns.items()
            for volume in [state.volumes[lun.uid]]
        },
        "gateways": {
            name: (path.group, set(map(site.expand, path.portals)))
            for name, path in target.paths.items()
        },
        "acl": target.acl,
        "floating": site.expand(FLOATING_ADDRESS) if target.floating else None,
        "chap_users": [site.expand(user) for user in target.accounts],
        "mutual_user": target.mutual and target.mutual[0],
        "anyone": target.anyone,
        "discovery_chap": target.discovery_chap,
    }


def _check_list(hosts, _step, state, result):
    for export in result["exports"]:
        for gateway in export["gateways"]:
            iqn, name = export["iqn"], gateway["gateway"]
            if not state.gateways[name].running:
                expect(gateway["state"] != "serving", f"the stopped {name} is listed as serving")
            listed = {lun["lun"]: lun["state"] for lun in gateway.get("luns", ())}
            for number in state.targets[iqn].luns:
                seen = hosts.states.get((iqn, name, number))
                problem = f"LUN {number} of {iqn} is {seen} on {name}, but listed in {gateway}"
                expect(seen in (None, listed.get(number)), problem)


def _check_sessions(hosts, step, state, result):
    for iqn, name in hosts.sessions:
        target = state.targets[iqn]
        if step.name:
            applies, wanted = target is state.target_of(state.volume(step.name)), {"gateway": name}
        else:
            applies, wanted = name == state.installed[step.machine], {"iqn": iqn}
        wanted["initiator"] = admitted(target)
        if applies and not state.is_degraded(target):
            listed = any(wanted.items() <= session.items() for session in result["sessions"])
            expect(listed, f"the session {wanted} is not in {result['sessions']}")


def _check_script(_hosts, step, state, result):
    volume = state.volume(step.name)
    target = state.target_of(volume)
    assert (result["iqn"], result["lun"]) == (target.iqn, target.number_of(volume)), result
    assert target.iqn in result["script"] and "secret-of-" not in result["script"], result


_QUERIES = {"list": _check_list, "sessions": _check_sessions, "connect-script": _check_script}
