# SPDX-License-Identifier: BSD-3-Clause
"""The model test of iSCSI exports draws every command and option of `copygate iscsi`."""

import click
from chaos.exports.draw import draw
from chaos.exports.model import predict
from chaos.exports.state import State

from gateway.cli.iscsi import iscsi
from gateway.cli.main import cli


def accepted_steps(seed):
    state = State()
    for step in draw(seed, 40):
        state, refusal = predict(state, step)
        if refusal is None:
            yield step


def test_every_option_of_every_command_is_drawn():
    drawn = {
        (step.action, word)
        for seed in range(30)
        for step in accepted_steps(seed)
        for word in (None, *step.words)
    }
    shared = {option for parameter in cli.params for option in parameter.opts}
    wanted = {(name, None) for name in iscsi.commands} | {
        (name, option)
        for name, command in iscsi.commands.items()
        for parameter in command.params
        if isinstance(parameter, click.Option)
        for option in (*parameter.opts, *parameter.secondary_opts)
        if option not in shared
    }
    assert wanted - drawn == set(), "add them to tests/chaos/exports/draw.py and to the model"
