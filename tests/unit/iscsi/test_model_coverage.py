# SPDX-License-Identifier: BSD-3-Clause
"""The model test of iSCSI exports draws every command and option of `copygate iscsi`."""

from itertools import product

import click
from chaos.exports.draw import FLOATING, SHORT_RUN, draw
from chaos.exports.model import predict
from chaos.exports.state import State

from gateway.cli.iscsi import iscsi
from gateway.cli.main import cli


def accepted_steps(seed, length=40):
    state = State()
    for step in draw(seed, length):
        state, refusal = predict(state, step)
        if refusal is None:
            yield step


def reuses_a_group(seed):
    """Whether a volume's port group passes to another gateway while the volume has two paths."""
    state, holders = State(), {}
    for step in draw(seed, SHORT_RUN):
        state, _ = predict(state, step)
        for target in state.targets.values():
            for lun, (name, path) in product(target.luns.values(), target.paths.items()):
                if holders.setdefault(
                    (lun.uid, path.group), name
                ) != name and target.paths.keys() > {name}:
                    return True
    return False


def test_the_short_run_gives_a_port_group_to_another_gateway():
    assert reuses_a_group(1)


def test_the_short_run_converts_an_export_to_a_floating_address():
    def converts(seed):
        state = State()
        for step in accepted_steps(seed, SHORT_RUN):
            if "--floating" in step:
                return state.target_of(state.volume(step.name)) is not None
            state, _ = predict(state, step)
        return False

    assert converts(1)


def test_the_floating_phase_can_be_omitted():
    words = {word for step in draw(1, 40, [FLOATING]) for word in (step.action, *step.words)}
    assert not words & {"portal", "--floating"}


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
