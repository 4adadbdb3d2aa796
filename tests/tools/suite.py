"""Run the test suite in stages and summarize the results.

By default, this runs the `make test` stages. Use --all for `make test-all`. A failed stage doesn't
stop the others. Stage logs and per-test timings (durations.txt) are saved in build/test-results.

If CI is set, a stage with missing prerequisites fails instead of being skipped. Set TEST_FORM=short
to scale down the long stages, as CI does.
"""

import argparse
import os
import platform
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree as ET

from tests.support.balancer import HAPROXY
from tests.support.consul_server import find_consul
from tests.support.form import FORM, IS_FULL, by_form
from tests.support.kubernetes import is_cluster_configured
from tests.tools.patroni.databases import PATRONI, POSTGRES

TOP = Path(__file__).resolve().parents[2]
RESULTS = TOP / "build" / "test-results"
FAILURE_LINES = 120
"""How many lines of a failed stage's output are repeated at the end."""
CONCURRENT_STAGES = 3
"""Stages spend part of their time waiting, so it takes three to keep two cores busy."""


def _docker_answers() -> bool:
    try:
        subprocess.run(["docker", "version"], capture_output=True, timeout=20, check=True)
    except (OSError, subprocess.SubprocessError):
        return False
    return True


NEEDS: dict[str, Callable[[], object]] = {
    "a Docker engine": _docker_answers,
    "Consul (make consul)": find_consul,
    "a C compiler": lambda: shutil.which("cc") or shutil.which("gcc"),
    "Patroni, PostgreSQL and HAProxy": lambda: PATRONI and POSTGRES and HAPROXY,
    "KUBECONFIG and KUBE_LOAD (docs/development/testing.md)": is_cluster_configured,
}
DOCKER, CONSUL, COMPILER, DATABASES, CLUSTER = NEEDS


@dataclass(frozen=True)
class Stage:
    """One invocation of pytest or a test tool.

    :ivar command: the arguments to ``python -m``.
    :ivar needs: a prerequisite from :data:`NEEDS`, if any.
    :ivar background: whether to run at low CPU priority, without delaying later stages.
    :ivar waits: whether the stage is mostly idle and runs alongside the first stages.
    :ivar full_form: whether the short form skips this stage unless it's requested by name.
    """

    name: str
    summary: str
    command: str
    needs: str = ""
    background: bool = False
    waits: bool = False
    full_form: bool = False

    @property
    def log(self) -> Path:
        """The path to the stage's log."""
        return RESULTS / f"{self.name}.log"


@dataclass(frozen=True)
class Outcome:
    """The result of a stage.

    :ivar verdict: ``ok``, ``skipped`` or ``FAILED``.
    :ivar detail: the stage's last line of output, or the reason why it did not run.
    """

    stage: Stage
    verdict: str
    detail: str
    seconds: float = 0

    def __str__(self) -> str:
        return f"{self.stage.name:<13}{self.verdict:<8}{self.seconds:5.0f} s  {self.detail[:120]}"


# The stages with pytest select each test exactly once; tests/test_tools.py checks this.
_CORE = "tests/raft/core tests/raft/scripts"
_NOT_CORE = " ".join(f"--ignore={path}" for path in _CORE.split())
_IN_PROCESS = "not processes and not docker and not kubernetes"
_SIM = "tests/raft/sim"
_AGENT = "tests/service/agent"
_IN_FORM = by_form(full="", short=" and not full_form")
_SHARED = "--dist=worksteal --numprocesses"
_COVERAGE = "--cov=raft.core --cov-branch --cov-fail-under=100 --cov-report=term-missing"


def basic_stages(*, coverage: bool) -> list[Stage]:
    """Return the stages of `make test`."""
    return [
        Stage(
            "core",
            "Raft core" + (", with 100% coverage required" if coverage else ""),
            f"pytest {_SHARED}=2 {_CORE} {_COVERAGE if coverage else ''}",
        ),
        Stage(
            "unit",
            "unit tests for the Raft library, server, and client",
            f"pytest {_SHARED}=3 {_NOT_CORE} -m 'not slow and {_IN_PROCESS}'",
        ),
        Stage("smoke", "cluster smoke tests", "pytest tests/processes -m smoke", waits=True),
    ]


# Cluster tests spend much of their time waiting, so three workers share two cores, and tools
# without timeouts use the spare CPU. Tests in the same file often share nodes, so they run in one
# worker.
WITH_NODES = [
    Stage(
        "processes",
        "cluster fault tests, web UI, and guides",
        "pytest --dist=loadfile --numprocesses=3"
        f" -m 'processes and not smoke and not docker{_IN_FORM}'",
    ),
    # Each of these clusters shares one process, which gets too little CPU to finish its TLS
    # handshakes in time if it competes with the nodes of the "processes" stage.
    Stage(
        "agents",
        "in-process clusters, which mostly wait for timers",
        f"pytest {_AGENT} -m 'slow and {_IN_PROCESS}{_IN_FORM}'",
        waits=True,
    ),
    Stage(
        "sim",
        "Raft simulator and mutation tests",
        f"pytest {_SIM} --timeout=1200 -m 'slow and {_IN_PROCESS}{_IN_FORM}'",
        background=True,
    ),
    Stage(
        "explore",
        "Raft state space exploration",
        f"tests.tools explore --states {by_form(full=200_000, short=40_000)}",
        background=True,
    ),
]

# Start the longest stages first to keep both cores busy. Seeds are fixed so that failures point to
# the change under test, except in chaos, which picks and prints a new seed.
OTHERS = [
    Stage(
        "slow",
        "slow randomized and large-data unit tests",
        f"pytest {_NOT_CORE} --ignore={_SIM} --ignore={_AGENT}"
        f" -m 'slow and {_IN_PROCESS}{_IN_FORM}'",
    ),
    Stage(
        "docker",
        "Docker image and Compose file",
        f"pytest tests/docker -m 'docker{_IN_FORM}'",
        DOCKER,
    ),
    Stage("upgrade", "rolling upgrade from the last release", "tests.tools upgrade"),
    Stage(
        "chaos",
        "chaos test",
        f"tests.tools chaos --minutes {by_form(full=2, short=0.75)}",
        DOCKER,
    ),
    Stage(
        "image",
        "unit tests inside the Docker image",
        "tests.tools test-image",
        DOCKER,
        full_form=True,
    ),
    Stage("patroni", "Patroni during node failures", "tests.tools patroni --quick", DATABASES),
    Stage("outages", "three outage scenarios and a good change", "tests.tools outages --quick"),
    Stage("wheel", "Raft library wheel in isolation", "tests.tools raft-wheel"),
    Stage(
        "fuzz-cluster",
        "damaged input",
        f"tests.tools fuzz-cluster --inputs {by_form(full=10_000, short=3000)} --seed 1",
    ),
    Stage(
        "differential",
        "differential test against Consul",
        f"tests.tools differential --operations {by_form(full=4000, short=1500)} --jobs 1 --seed 1",
        CONSUL,
    ),
    Stage(
        "fuzz-http",
        "malformed HTTP requests",
        f"tests.tools fuzz-http --requests {by_form(full=15_000, short=5000)} --seed 1",
    ),
    Stage(
        "crashes",
        "crash recovery after torn writes",
        "tests.tools crashes --images 500 --seed 1",
        COMPILER,
        full_form=True,
    ),
]

# This stage only runs when requested by name, because it modifies an existing cluster.
KUBERNETES = Stage(
    "kubernetes",
    "the Helm chart",
    "pytest tests/kubernetes --exitfirst" + by_form(full="", short=" -m 'not full_form'"),
    CLUSTER,
)


def run(stage: Stage, *, echo: bool) -> Outcome:
    """Run a stage in its own process, and write its output to its log.

    :param echo: whether the output also goes to the terminal.
    """
    if stage.needs and not NEEDS[stage.needs]():
        verdict = "FAILED" if os.environ.get("CI") else "skipped"
        return Outcome(stage, verdict, f"needs {stage.needs}")
    argv = [sys.executable, "-u", "-m", *shlex.split(stage.command)]
    is_pytest = stage.command.startswith("pytest")
    if is_pytest:
        argv += ["--quiet", "--tb=short", f"--junit-xml={stage.log.with_suffix('.xml')}"]
    if stage.background:
        argv = ["nice", "-n", "19", *argv]
    print(f"\n=== {stage.name}: python -m {stage.command}", flush=True)
    started = time.monotonic()
    with (
        stage.log.open("wb", buffering=0) as log,
        subprocess.Popen(
            argv,
            cwd=TOP,
            # Without cached bytecode, each test process and each node compiles all code again.
            env=os.environ | {"PYTHONDONTWRITEBYTECODE": ""},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if echo else log,
            stderr=subprocess.STDOUT,
        ) as process,
    ):
        while process.stdout and (output := process.stdout.read1()):
            log.write(output)
            sys.stdout.buffer.write(output)
            sys.stdout.flush()
    last_line = "".join(_last_lines(stage, 1))
    # pytest also succeeds if it skips every test.
    good = process.returncode == 0 and (not is_pytest or " passed" in last_line)
    outcome = Outcome(stage, "ok" if good else "FAILED", last_line, time.monotonic() - started)
    print(f"=== {outcome}", flush=True)
    return outcome


def _last_lines(stage: Stage, count: int) -> list[str]:
    text = stage.log.read_text(errors="replace") if stage.log.exists() else ""
    return text.strip().splitlines()[-count:]


def run_concurrently(stages: Sequence[Stage]) -> list[Outcome]:
    """Run several stages at a time. Their output goes only to their logs."""
    pool = ThreadPoolExecutor(CONCURRENT_STAGES)
    try:
        futures = {pool.submit(run, stage, echo=False): stage for stage in stages}
        while wait(futures, timeout=120).not_done:
            names = [stage.name for future, stage in futures.items() if future.running()]
            print(f"still running: {', '.join(names)}", flush=True)
    finally:
        pool.shutdown(cancel_futures=True)
    return [future.result() for future in futures]


def write_durations() -> list[str]:
    """Write test durations to durations.txt, slowest first, and return the lines."""
    tests = [
        (float(case.get("time", 0)), report.stem, f"{case.get('classname')}::{case.get('name')}")
        for report in RESULTS.glob("*.xml")
        for case in ET.parse(report).iter("testcase")
    ]
    lines = [f"{time:8.2f} {stage} {name}" for time, stage, name in sorted(tests, reverse=True)]
    (RESULTS / "durations.txt").write_text("".join(f"{line}\n" for line in lines))
    return lines


def report(outcomes: Sequence[Outcome], seconds: float) -> None:
    """Print the slowest tests, the skipped tests, the failures and a line for each stage."""
    print("\n=== Slowest tests (seconds)", *write_durations()[:10], sep="\n")
    for outcome in outcomes:
        for line in _last_lines(outcome.stage, FAILURE_LINES):
            if line.startswith("SKIPPED"):
                print(line)
    for outcome in outcomes:
        if outcome.verdict == "FAILED" and outcome.stage.log.exists():
            print(f"\n=== {outcome.stage.name} failed; last lines of {outcome.stage.log}")
            print(*_last_lines(outcome.stage, FAILURE_LINES), sep="\n")
    print(
        f"\n=== Finished in {seconds:.0f} seconds ({FORM} form, Python {platform.python_version()})"
    )
    print(*outcomes, sep="\n")


def main(arguments: list[str] | None = None) -> int:
    """Run the chosen stages. The exit status is 1 if one of them has failed."""
    names = [stage.name for stage in (*basic_stages(coverage=False), *WITH_NODES, *OTHERS)]
    known = [*names, KUBERNETES.name]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", action="store_true", help="run all stages")
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=f"only: {', '.join(known)}")
    options = parser.parse_args(arguments)
    if unknown := sorted(set(options.stages) - set(known)):
        parser.error(f"{unknown[0]!r} is not a stage; the stages are {', '.join(known)}")
    basic = basic_stages(coverage=options.all)
    stages = [*basic, *WITH_NODES, *OTHERS]
    in_form = [stage.name for stage in stages if IS_FULL or not stage.full_form]
    wanted = options.stages or (in_form if options.all else names[: len(basic)])
    chosen = [stage for stage in (*stages, KUBERNETES) if stage.name in wanted]
    for title, listed in (
        ("Running:", chosen),
        ("Skipping (use `make test-all` to include):", [s for s in stages if s not in chosen]),
    ):
        if listed:
            print(title, *(f"  {stage.name:<13}{stage.summary}" for stage in listed), sep="\n")

    if chosen != [KUBERNETES]:  # it follows `make test-all`, whose results must stay
        shutil.rmtree(RESULTS, ignore_errors=True)
    RESULTS.mkdir(parents=True, exist_ok=True)
    started = time.monotonic()
    alone = chosen if options.stages else basic
    with ThreadPoolExecutor() as pool:
        beside = [pool.submit(run, stage, echo=False) for stage in chosen if stage.waits]
        outcomes = [run(stage, echo=True) for stage in alone if not stage.waits]
    outcomes += [future.result() for future in beside]
    if options.all and not options.stages:
        foreground = [stage for stage in chosen if not (stage.background or stage.waits)]
        with ThreadPoolExecutor() as pool:
            background = pool.submit(run_concurrently, [s for s in chosen if s.background])
            for group in (WITH_NODES, OTHERS):
                outcomes += run_concurrently([stage for stage in group if stage in foreground])
        outcomes += background.result()
    report(outcomes, time.monotonic() - started)
    return int(any(outcome.verdict == "FAILED" for outcome in outcomes))
