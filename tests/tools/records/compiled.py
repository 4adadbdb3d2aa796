"""Runs the simulator compiled, which is twice as fast and takes the same steps.

mypyc compiles the core and the simulator in a copy of the package, which is named after the hash of
its sources. ``compare`` runs schedules both compiled and interpreted, with different hash seeds,
and compares the digests of their steps. This program needs mypy, setuptools and a C compiler.
"""

import argparse
import hashlib
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import raft
from raft.testing.sim.same_steps import differing, digests
from tests.tools.records.plain_classes import expand

PACKAGE = Path(raft.__file__).parent
TOP = Path(__file__).parents[3]
PROGRAMS = ("sim", "sim-record")
SIMULATOR = tuple(
    path.relative_to(PACKAGE / "testing").with_suffix("").as_posix()
    for path in sorted((PACKAGE / "testing" / "sim").rglob("[a-z]*.py"))
    if path.stem not in {"runner", "same_steps"}
)
"""The modules of ``raft.testing`` that determine the steps of a schedule. They are compiled."""

EXPANDED = ("raft/core/messages.py", "raft/core/ready.py")
"""The modules whose dataclasses are compiled as plain classes."""


def sources_hash() -> str:
    """A hash of every source file of the package, and of what compiles it."""
    digest = hashlib.blake2b(sys.version.encode(), digest_size=8)
    for path in sorted(PACKAGE.rglob("*.py")):
        digest.update(
            f"{path.relative_to(PACKAGE)}\0{path.stat().st_size}\0".encode() + path.read_bytes()
        )
    return digest.hexdigest()


def build(parent: Path, level: int) -> Path:
    """Compile, unless these very sources have been compiled before.

    :param parent: where such builds are kept.
    :param level: the optimisation level of the C compiler, from 0 to 3.
    :returns: the folder to import ``raft`` from.
    :raises subprocess.CalledProcessError: when the compiler refuses; it has said why.
    """
    target = parent.absolute() / f"{sources_hash()}-O{level}"
    if target.exists():
        return target
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=parent) as work:
        copy = Path(work) / "copy"
        shutil.copytree(
            PACKAGE, copy / "raft", ignore=shutil.ignore_patterns("__pycache__", "build", "*.so")
        )
        originals = {path: path.read_text() for path in (copy / name for name in EXPANDED)}
        for path, source in originals.items():
            path.write_text(expand(source))
        argv = [
            sys.executable,
            "-c",
            "import sys; from mypyc.__main__ import main; sys.exit(main())",
            *_modules(copy),
        ]
        environ = _environment(copy) | {"MYPYC_OPT_LEVEL": str(level), "MYPYC_DEBUG_LEVEL": "0"}
        subprocess.run(argv, cwd=copy, env=environ, stdout=subprocess.PIPE, check=True)
        for path, source in originals.items():
            path.write_text(source)  # a record names the core by the digest of its sources
        shutil.rmtree(copy / "build", ignore_errors=True)
        copy.rename(target)
    return target


def run(folder: Path, program: str, arguments: list[str]) -> NoReturn:
    """Replace this process with a compiled program, so that signals reach it.

    :param program: one of :data:`PROGRAMS`.
    """
    command = [sys.executable, "-m", "tests.tools", program, *arguments]
    environ = _environment(folder) | {"PYTHONPATH": f"{folder}{os.pathsep}{TOP}"}
    os.execve(sys.executable, command, environ)


def compare(folder: Path, start: int, count: int, jobs: int) -> list[int]:
    """Run schedules compiled and interpreted, each under a hash seed of its own.

    :returns: the seeds whose steps differ, or that failed in one of the two.
    """
    compiled = digests(start, count, jobs, _environment(folder) | {"PYTHONHASHSEED": "1"})
    interpreted = digests(
        start, count, jobs, _environment(PACKAGE.parent) | {"PYTHONHASHSEED": "4242"}
    )
    return differing(range(start, start + count), compiled, interpreted)


def _modules(copy: Path) -> Iterator[str]:
    for path in sorted((copy / "raft" / "core").glob("[a-z]*.py")):
        yield str(path.relative_to(copy))
    yield from ("raft/config.py", "raft/errors.py", "raft/runtime/lease.py")
    yield from (f"raft/testing/{name}.py" for name in SIMULATOR)


def _environment(folder: Path) -> dict[str, str]:
    """Modules come from ``folder`` before anything installed, and never from the working
    directory.
    """
    return {**os.environ, "PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}


def main(arguments: list[str] | None = None) -> int:
    """The command line; see the module's text."""
    parser = argparse.ArgumentParser(description="Run the simulator compiled.")
    parser.add_argument(
        "--into",
        type=Path,
        default=Path("build/compiled"),
        help="where builds are kept (default build/compiled)",
    )
    commands = parser.add_subparsers(dest="command", required=True)
    for name in PROGRAMS:
        commands.add_parser(name, help=f"run {name}; its arguments follow", add_help=False)
    comparison = commands.add_parser(
        "compare", help="run schedules compiled and interpreted, and compare their steps"
    )
    comparison.add_argument(
        "--count", type=int, default=100, help="how many schedules (default 100)"
    )
    comparison.add_argument("--start", type=int, help="the first seed (default: a fresh one)")
    comparison.add_argument("--jobs", type=int, default=1, help="processes (default 1)")
    options, rest = parser.parse_known_args(arguments)
    try:
        # Optimising takes minutes, which a comparison of a few schedules never wins back.
        folder = build(options.into, 0 if options.command == "compare" else 3)
    except subprocess.CalledProcessError as error:
        sys.stdout.write(error.stdout.decode(errors="replace"))
        return 1
    if options.command in PROGRAMS:
        run(folder, options.command, rest)
    if rest:
        parser.error(f"unrecognized arguments: {' '.join(rest)}")
    start = options.start if options.start is not None else secrets.randbelow(1 << 40)
    different = compare(folder, start, options.count, options.jobs)
    sys.stdout.write(
        f"{options.count} schedules from seed {start} on, compiled and interpreted under different"
        f" hash seeds; {len(different)} differ {different}\n"
    )
    return 1 if different else 0
