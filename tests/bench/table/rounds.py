"""Runs the rows: starts the sites of each setup and size, and lets them take turns."""

import sqlite3
import subprocess
import time
import unittest
from dataclasses import dataclass

from bench import note
from nodes import TestFailure
from stage import Stage

from .inputs import Inputs
from .programs import run
from .sites import SETUPS, Plain

FACTORS = (1, 10)
MOST_ROUNDS = 15
# SkipTest says that MinIO is not installed.
FAILURES = (TestFailure, OSError, subprocess.SubprocessError, sqlite3.Error, unittest.SkipTest)


@dataclass
class Samples:
    """One row at one size."""

    size: str
    seconds: dict  # of each round, for "current", "peer" and perhaps "previous"


def start_sites(stage, setup, factor, options):
    inputs = Inputs(stage, options, factor)
    binaries = {"current": options.binary} | ({"previous": options.previous} if options.previous else {})
    sites = {name: SETUPS[setup](inputs, name, options.app, binary) for name, binary in binaries.items()}
    return sites | {"peer": Plain(inputs, "peer", options.app)}


def take_turn(row, name, site):
    try:
        seconds = (row.peer.measure if name == "peer" else row.measure)(site)
        run("find", site.scratch, "-mindepth", "1", "-delete")
        site.rest()
    except FAILURES as failure:
        raise TestFailure(f"{name}: {failure}") from failure
    return seconds


def take_turns(row, sites, options):
    """A fast row gets more rounds than options.rounds, because a short time varies more."""
    order = list(sites)
    seconds = {name: [] for name in sites}
    until = time.monotonic() + options.fill_seconds
    rounds = 0
    while rounds < options.rounds or (rounds < MOST_ROUNDS and time.monotonic() < until):
        for name in order:
            seconds[name].append(take_turn(row, name, sites[name]))
        order.append(order.pop(0))
        rounds += 1
    return Samples(row.size(sites["peer"].inputs), seconds)


def measure_setup(setup, rows, factor, options):
    """Yields each row with its Samples, or with its failure. The rows after a failure get new sites."""
    waiting = list(rows)
    while waiting:
        note(f"starting the setup {setup} at size {factor}")
        with Stage(options) as stage:
            sites = start_sites(stage, setup, factor, options)
            while waiting:
                row = waiting.pop(0)
                note(row.name)
                try:
                    yield row, take_turns(row, sites, options)
                except TestFailure as failure:
                    yield row, failure
                    break


def measure(rows, options):
    """Returns the small and the large Samples of each row that succeeded, and the descriptions of the failures."""
    samples, failures = {row: [] for row in rows}, []
    for setup in SETUPS:
        for factor in FACTORS:
            try:
                for row, outcome in measure_setup(setup, [row for row in rows if row.setup == setup], factor, options):
                    if isinstance(outcome, Samples):
                        samples[row].append(outcome)
                    else:
                        failures.append(f"{row.name} at size {factor}, {outcome}")
            except FAILURES as failure:
                failures.append(f"the setup {setup} at size {factor}: {failure}")
    return {row: both for row, both in samples.items() if len(both) == len(FACTORS)}, failures
