"""The benchmark's rows. Each prepares a trial, and then measures one operation."""

import json
import sys
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import yaml

from benchmarks.growth.trial import KVORUM, Trial

SCHEMA = {"additionalProperties": {"anyOf": [{"$ref": "#"}, True]}, "items": {"$ref": "#"}}
"""Visits every key in any shape, and accepts it."""
APPLICATION = """
import dataclasses, pathlib, sys, time, typing, kvorum

@dataclasses.dataclass(frozen=True)
class Settings:
    switch: int
    data: dict[str, typing.Any]

settings = kvorum.settings(Settings, sys.argv[1])
settings.on_change(lambda _, new: pathlib.Path("switch").write_text(str(new.switch)))
pathlib.Path("switch").write_text(str(settings.current.switch))
time.sleep(3600)
"""


class Row(NamedTuple):
    """A measurement.

    :ivar usual: the smallest size, chosen so that 100 times it is within the feature's limits.
    :ivar unit: what the size counts. Only keys come in shapes.
    """

    run: Callable[[Trial], None]
    usual: int = 400
    unit: str = "keys"


# -- HTTP --


def write(trial: Trial) -> None:
    with trial.measured():
        trial.store()


def request(method: str, path: str, trial: Trial) -> None:
    trial.store()
    with trial.measured():
        trial.http(method, path.format(prefix=trial.prefix))


def list_past(trial: Trial) -> None:
    trial.store()
    index = trial.store(dict.fromkeys(trial.keys, b"changed"))
    with trial.measured():
        entries = trial.http("GET", f"kv/{trial.prefix}?recurse&at={index}").json()
    assert len(entries) == len(trial.keys)


def restore(trial: Trial) -> None:
    trial.store()
    snapshot = trial.http("GET", "snapshot?format=kvorum").content
    with trial.measured():
        trial.http("PUT", "snapshot", snapshot)


def bind_schema(trial: Trial) -> None:
    trial.store()
    with trial.measured():
        trial.http("PUT", f"schema/{trial.prefix}?mode=enforce", SCHEMA)


def hold_locks(trial: Trial) -> None:
    with trial.measured():
        session = trial.http("PUT", "session/create", {}).json()["ID"]
        for key in trial.keys:
            trial.http("PUT", f"kv/{key}?acquire={session}")
        trial.http("PUT", f"session/destroy/{session}")


def report_instances(trial: Trial) -> None:
    with trial.measured():
        for number in range(trial.size):
            report = {"Name": f"web-{number}", "Prefixes": [trial.prefix], "Sequence": 1}
            trial.http("PUT", f"clients/process-{trial.size}-{number}", report)
        trial.http("GET", f"clients?prefix={trial.prefix}")


# -- The Python client and the CLI --


def python(expression: str, trial: Trial) -> None:
    """Evaluate an expression that has to be truthy."""
    before = trial.store()
    setup = f"import kvorum; client, prefix, before = kvorum.Client(), {trial.prefix!r}, {before}"
    with trial.measured():
        trial.run(sys.executable, "-c", f"{setup}\nassert {expression}")


def cli(command: str, trial: Trial, *, is_stored: bool = True) -> None:
    before = trial.store() if is_stored else 0
    if "input.json" in command:
        (trial.directory / "input.json").write_text(json.dumps(trial.document))
    if "input.yaml" in command:
        (trial.directory / "input.yaml").write_text(yaml.safe_dump(trial.document))
    with trial.measured():
        trial.run(KVORUM, *command.format(prefix=trial.prefix, before=before).split())


# -- Programs that follow a prefix, each of which shows the key "switch" in a file --


# In these commands, "{}" stands for the prefix.
LIVE = [sys.executable, "-c", APPLICATION, "{}"]
EXEC = [KVORUM, "exec", "--prefix", "{}", "--env-prefix=APP_", "--restart-delay=0", "--"]
EXEC += ["sh", "-c", "printf $APP_SWITCH > switch; exec sleep 3600"]
SIDECAR = [KVORUM, "sidecar", "--prefix", "{}", "--dir=out", "--start-period=0"]
SIDECAR += ["--reload=cp out/current/switch switch"]


def start(command: list[str], trial: Trial) -> None:
    prefix = trial.prefix
    trial.keys = {f"{prefix}data/{key.removeprefix(prefix)}": trial.keys[key] for key in trial.keys}
    trial.store(trial.keys | {f"{prefix}switch": b"0"})
    # The sidecar doesn't run its reload command for the initial values.
    files = trial.directory / "switch", trial.directory / "out/current/switch"
    with trial.measured():
        trial.start(*(prefix if word == "{}" else word for word in command))
        trial.wait(lambda: any(file.exists() for file in files))


def change(command: list[str], trial: Trial, *, burst: int = 0) -> None:
    """Measure one change, which follows ``burst`` writes to other keys."""
    start(command, trial)
    with trial.measured():
        for key in list(trial.keys)[:burst]:
            trial.http("PUT", f"kv/{key}", b"changed")
        trial.http("PUT", f"kv/{trial.prefix}switch", b"1")
        trial.wait(lambda: (trial.directory / "switch").read_text() == "1")


def burst(trial: Trial) -> None:
    """Write a tenth of the keys one at a time, so that the burst grows with the prefix."""
    change(LIVE, trial, burst=trial.size // 10)


ROWS = {
    "http-write": Row(write),
    "http-list": Row(partial(request, "GET", "kv/{prefix}?recurse")),
    "http-list-past": Row(list_past),
    "http-delete": Row(partial(request, "DELETE", "kv/{prefix}?recurse")),
    "http-schema": Row(bind_schema, 100),
    "http-locks": Row(hold_locks, 12),
    "http-instances": Row(report_instances, 8, "instances"),
    "http-snapshot": Row(partial(request, "GET", "snapshot?format=kvorum")),
    "http-restore": Row(restore),
    "python-load": Row(partial(python, "client.load(prefix)")),
    "python-scan": Row(partial(python, "list(client.scan(prefix))")),
    "python-changes": Row(partial(python, "list(client.changes(prefix))")),
    "live-start": Row(partial(start, LIVE)),
    "live-change": Row(partial(change, LIVE)),
    "live-burst": Row(burst, 100),
    "cli-import": Row(partial(cli, "kv import --prefix {prefix} input.yaml", is_stored=False)),
    "cli-export": Row(partial(cli, "kv export {prefix} --format yaml")),
    "cli-apply": Row(partial(cli, "apply --prefix {prefix} input.json --yes", is_stored=False), 80),
    "cli-apply-unchanged": Row(partial(cli, "apply --prefix {prefix} input.yaml --yes"), 80),
    "cli-apply-set": Row(partial(cli, "apply --prefix {prefix} --set new=1 --yes")),
    "cli-promote": Row(partial(cli, "apply --prefix to/{prefix} --from {prefix} --yes"), 80),
    "cli-diff": Row(partial(cli, "diff {prefix} --from {before}")),
    "cli-rollback": Row(partial(cli, "rollback {prefix} --to {before} --force --yes"), 80),
    "exec-start": Row(partial(start, EXEC), 80),
    "exec-change": Row(partial(change, EXEC), 80),
    "sidecar-start": Row(partial(start, SIDECAR), 40),
    "sidecar-change": Row(partial(change, SIDECAR), 40),
    "sidecar-render": Row(partial(change, [*SIDECAR, "--render=all.yaml"]), 40),
}
