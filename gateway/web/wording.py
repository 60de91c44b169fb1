# SPDX-License-Identifier: BSD-3-Clause
"""Rewords the messages of the library and the MDS, so that they name the page's controls.

They are written for the command line, and also arrive as stored text or from a server of another
release. The API leaves them as they are. tests/unit/test_web_wording.py checks all messages.
"""

import re
from collections.abc import Collection

_WORD = r"([^\s`,;]+)"
_PHRASES = {
    r"; unexport it first: copygate iscsi unexport [^\s,;]+": (
        "; first choose “Remove export” on its Connect page"
    ),
    r"; use --with-snapshots to delete them": "; confirm again to delete them",
    r"(volumes|old ones) with --permanent": r"\1 and destroy them in the recycle bin",
    r"delete the clone with copygate volume delete CLONE --permanent": (
        "delete the clone and destroy it in the recycle bin"
    ),
    r"run copygate flatten CLONE": "choose “Flatten” on its page",
    r"find their IDs with `copygate volume list --deleted`, and run: .*": "choose “Destroy” there",
    r"see: copygate volume list --deleted": "see the recycle bin",
    r"if that is lost, delete or rename the volume with --force": (
        "if that is lost, run: copygate volume delete VOLUME --force"
    ),
    r"to resume: copygate snapshot rollback .*": "to resume: choose “Resume rollback” on its page",
    r"to resume: copygate backup restore .*": "to resume: choose “Resume restore” on its page",
    r"to undo: copygate snapshot rollback (\S+) --no-snapshot": r"to undo: roll back to \1",
    r", or delete the volume's later snapshots and use --no-snapshot": (
        ", for example by deleting snapshots"
    ),
    r"add --new-target once": "select “This is the first backup to that target”",
    r"add --skip-damaged": "run `copygate backup restore --skip-damaged`",
    r"omit --pool\b": "leave “Pool” at its default",
    r"Use --pool to choose another pool": "“Pool” in the dialog selects another",
    r"as --key-file \(key_file in \[backup\]\); or give --no-encryption \((.*)\)": (
        r"as key_file in the [backup] table; or set \1"
    ),
    r"^--chap would remove": "“Change CHAP” would remove",
    r"^--(?:add-)?chap is not a valid user name": "the CHAP user is not valid",
    r"the secret of --(?:add-)?chap": "the CHAP secret",
    r", or disable CHAP with --no-chap": "",
    r"(set one|a secret) with --chap": r"\1 with “Change CHAP”",
    r"use --chap or --acl, or --anyone .*": "first choose “Change CHAP” or “Change initiators”",
    r"run copygate iscsi export with one --acl for each old and new name": (
        "choose “Change initiators”"
    ),
    r"Run copygate iscsi export again with --gateway .*": (
        "Remove the export, and export the volume at an address that the client reaches. For a "
        "forwarded port, enter GATEWAY=ADDRESS:PORT below."
    ),
    r"Add one with copygate iscsi export VOLUME --portal \S+": "Add one with “Add gateway”.",
    r"Omit --address, or give": "Leave the address empty, or give",
    r"uses: --address ": "uses: ",
    r"^--address ": "the address ",
    r"repeat (?:its )?--floating": "choose “Add gateway”",
    r"first repeat `iscsi export VOLUME --floating \S+`": "first choose “Add gateway”",
    r"add paths with: copygate": "to add paths, run: copygate",
    r"use 127.0.0.1, or --allow-remote on a": "use 127.0.0.1, or an address on a",
    r"reload the export, and repeat": "check its present settings, and repeat",
    r"'(.*)' is not a valid --keep rule": r"'\1' is not a valid rule for “Keep”",
    # The page calls a machine offline as soon as its chunkservers are.
    r"^unstable: unreachable for": "offline for",
    r"\bis unstable\b": "is offline",
}
_COMMANDS = {
    r"volume delete (?:CLONE|VOLUME) --permanent --id ID": "choose “Destroy” in the recycle bin",
    rf"volume delete {_WORD} --permanent --id {_WORD}": r"destroy \1 (ID \2) in the recycle bin",
    r"volume delete /RecycleBin/(\S+)-(\d+)-\d+(?: --with-snapshots)? --permanent": (
        r"destroy \1 (ID \2) in the recycle bin"
    ),
    rf"volume delete {_WORD}(?: --with-snapshots)? --permanent": (
        r"delete \1, and destroy it in the recycle bin"
    ),
    rf"volume recover {_WORD} --id {_WORD}": r"restore \1 (ID \2) from the recycle bin",
    rf"backup restore TARGET {_WORD} {_WORD} --in-place": (
        r"choose “Restore in place” for the backup \1 of \2"
    ),
    rf"retire {_WORD} --cancel": r"choose “Keep” for disk \1",
    rf"retire {_WORD} --forget": r"choose “Forget” for disk \1",
    rf"iscsi export {_WORD} --shared": r"choose “Change sharing” for \1",
    rf"iscsi export {_WORD} --as-before": r"choose “Export again” for \1",
    r"iscsi export VOLUME --all-gateways": "choose “Add gateway” on the volume's Connect page",
}
_OVERRIDES = {"--force": "force", "--take-over": "take_over"}
"""Only some forms have these fields. Elsewhere, the advice to use them is left out."""
_CONTROLS = {
    "--acl": "“Allowed initiators”",
    "--add-chap": "“Add account”",
    "--chap": "“CHAP user”",
    "--endpoint": "endpoint in the [backup] table",
    "--floating": "“Floating address”",
    "--force": "“Force”",
    "--gateway": "“Gateway and address”",
    "--in-place": "“Restore in place”",
    "--iqn": "“Target name”",
    "--key-file": "key_file in the [backup] table",
    "--network": "“Gateway and address”",
    "--no-encryption": "no_encryption",
    "--portal": "“Portal”",
    "--rate": "rate in the [backup] table",
    "--region": "region in the [backup] table",
    "--remove-chap": "“Remove account”",
    "--take-over": "“Take the volume over”",
}
_COMMAND_OR_OPTION = re.compile(r"`[^`]*`|\bcopygate [a-z][^,;\n]*|(?<!\S)--[a-z][a-z-]*")


def for_page(text: str, fields: Collection[str] = ()) -> str:
    """`fields` are those of the form that shows the text. A whole command stays if the page has no
    control for it."""
    for phrase, reworded in _PHRASES.items():
        text = re.sub(phrase, reworded, text)
    for command, control in _COMMANDS.items():
        text = re.sub(rf"(?:run:? )?`?copygate {command}(?! --)`?", control, text)
    for option, field in _OVERRIDES.items():
        if field not in fields:
            text = re.sub(rf", or [^,;:`\n]*{option}\b[^,;\n]*", "", text)
    return _COMMAND_OR_OPTION.sub(lambda found: _CONTROLS.get(found[0], found[0]), text)
