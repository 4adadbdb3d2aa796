"""``kvorum gate``: runs a command repeatedly, and reports its verdicts on rollouts."""

import os
import shutil
import signal
import time
from contextlib import suppress
from dataclasses import dataclass, field
from subprocess import Popen, TimeoutExpired
from tempfile import TemporaryFile
from typing import Any
from urllib.parse import quote

import click

from kvorum import Client, ClientError
from kvorum.cli.commands import Command
from kvorum.cli.console import Nodes, node_options, printable, say
from kvorum.cli.programs.child import seconds_option
from kvorum.live.lifecycle.celery import Children
from kvorum.live.lifecycle.ends import FINISHED
from kvorum.live.report_fields import GateVerdict, Report
from kvorum.live.reports import Reporter, shortened
from kvorum.live.start import Timings
from kvorum.live.trials import Receipts
from kvorum.paths import as_folder

PASSED = 0
FAILED = 1
NO_DATA = 2
_TAIL_BYTES = 4096


@click.command(
    cls=Command,
    examples=[
        "errors --prefix shop/prod/ -- ./compare-errors.sh",
        "smoke --prefix shop/ --timeout 120 -- make smoke-test",
    ],
)
@click.argument("name")
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGUMENT]...")
@click.option("--prefix", required=True, metavar="PREFIX", help="Judge rollouts below this folder.")
@seconds_option("--interval", (0.1, 3600), default=2, about="The pause between two runs.")
@seconds_option("--timeout", (0.1, 3600), default=30, about="A run is killed after this time.")
@node_options
def gate(*, nodes: Nodes, **options: Any) -> None:
    """Keep running, and let COMMAND judge each step of the rollouts that name this gate.

    COMMAND gets the instances with and without the change in KVORUM_TRYING and KVORUM_OTHERS, one
    name on each line, and KVORUM_STEP_STARTED in Unix seconds. Exit code 0 passes the step after
    its bake time, and 1 withdraws the rollout. Any other code, or a timeout, means too little data.
    The outcome quotes the last line of output. The token must be allowed to write PREFIX.
    """
    if not shutil.which(program := options["command"][0]):
        raise click.UsageError(f"{printable(program)} was not found, or is not executable")
    with nodes.client(answer_seconds=10) as client:
        _Gate(client, **options).serve()


@dataclass
class _Gate:
    """The options of the command, and its results.

    :ivar results: for each rollout's id, the last run's monotonic start, exit code and last line.
    """

    client: Client
    name: str
    prefix: str
    command: tuple[str, ...]
    interval: float
    timeout: float
    results: dict[str, tuple[float, int, str]] = field(default_factory=dict)

    def serve(self) -> None:
        """Judge rollouts until a signal arrives, or until the cluster refuses this gate."""
        node = self.client._node  # noqa: SLF001 - reports are no part of the public client
        no_trials = Receipts(None, 0, lambda: None), lambda: None
        reporter = Reporter(node, self._report, *no_trials, Timings(), children=Children())
        reporter.start(0)
        try:
            while True:
                try:
                    self._judge()
                except ClientError as error:
                    if not error.retryable:
                        raise
                    say(printable(f"trying again: {error}"))
                reporter.wake()
                time.sleep(self.interval)
        finally:
            reporter.close(FINISHED)

    def _judge(self) -> None:
        # The time is taken first, so that a run with the names of one step can't pass the next.
        began_at = time.monotonic()
        results = {}
        name, prefix = (quote(os.fsencode(text), safe="") for text in (self.name, self.prefix))
        for step in self.client.call("GET", f"/v1/gates/{name}?prefix={prefix}"):
            _, code, line = self.results.get(step["Rollout"], (0, NO_DATA, ""))
            if code != FAILED:  # a failure stays, so that a new leader sees it too
                code, line = self._run(step) if step["Trying"] else (NO_DATA, "no instance")
                say(f"rollout {step['Rollout']}: exit code {code}: {line}")
            results[step["Rollout"]] = began_at, code, line
        self.results = results

    def _run(self, step: dict[str, Any]) -> tuple[int, str]:
        environ = os.environ | {
            "KVORUM_TRYING": "\n".join(step["Trying"]),
            "KVORUM_OTHERS": "\n".join(step["Others"]),
            "KVORUM_STEP_STARTED": str(step["StepStarted"]),
        }
        try:
            return _execute(self.command, environ, self.timeout)
        except TimeoutExpired:
            return NO_DATA, f"the command was killed after {self.timeout:g} s"
        except OSError as error:
            return NO_DATA, f"the command can't be started: {error.strerror}"

    def _report(self, _has_crashed: bool) -> Report:
        verdicts = []
        for id_, (began_at, code, line) in self.results.items():
            verdict = GateVerdict(Rollout=id_, Failed=code == FAILED, Output=line)
            if code == PASSED:
                verdict["Passed"] = time.monotonic() - began_at
            verdicts.append(verdict)
        identity = Report(Name=self.name, Prefixes=[as_folder(self.prefix)], Rollouts=False)
        return identity | {"Gate": True, "Verdicts": verdicts}


def _execute(command: tuple[str, ...], environ: dict[str, str], seconds: float) -> tuple[int, str]:
    """Run a command, and kill what it leaves behind. Return its exit code and its last line."""
    with (
        TemporaryFile() as out,
        Popen(command, env=environ, stdout=out, stderr=out, process_group=0) as child,
    ):
        try:
            code = child.wait(seconds)
        finally:
            with suppress(OSError):
                os.killpg(child.pid, signal.SIGKILL)
        out.seek(max(0, out.seek(0, os.SEEK_END) - _TAIL_BYTES))
        return code, shortened(out.read().decode(errors="replace").strip().rpartition("\n")[2])
