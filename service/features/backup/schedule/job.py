"""Runs a backup in a child process.

A separate process frees its memory on exit, and can't block the node if the destination hangs.
"""

import asyncio
import os
import sys
from contextlib import suppress

import msgspec

from service.process.memory_limit import memory_hint

ARGV = (sys.executable, "-P", "-m", "service.features.backup.schedule.worker")
SECONDS_MAX = 3_600.0
KILL_SECONDS = 2.0


class Job(msgspec.Struct, frozen=True):
    """Backup parameters, passed to the child process as JSON on stdin.

    :param destination: where to store the backup (the ``backup_to`` setting).
    :param retention: the retention policy (``backup_keep``).
    :param include_secrets: whether the backup may include token secrets.
    :param key_file: the encryption key file (``backup_key_file``), or empty for no encryption.
    :param acl_strictness: that of the ACL mode that the node enforces.
    :param parent: the agent's PID.
    """

    data_dir: str
    cluster_id: str
    destination: str = msgspec.field(name="place")
    retention: str = msgspec.field(name="keep")
    include_secrets: bool = msgspec.field(name="may_tell_secrets")
    key_file: str = ""
    acl_strictness: int = 0
    parent: int = msgspec.field(default_factory=os.getpid)


class Outcome(msgspec.Struct, frozen=True):
    """A backup result, which the child process writes to stdout as JSON.

    :param name: the verified backup's file name, or empty if none was stored.
    :param failure: an error message, or empty on success. Clients see it in the node status.
    :param detail: additional information for the log only, since it may include key names.
    """

    name: str = ""
    failure: str = ""
    detail: str = ""


async def run(job: Job) -> Outcome:
    """Run a backup in a child process, killing it on timeout or cancellation."""
    pipe = asyncio.subprocess.PIPE
    try:
        child = await asyncio.create_subprocess_exec(
            *ARGV, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
        )
    except OSError as error:
        return Outcome(failure=f"failed to start the backup process: {error.strerror}")
    try:
        async with asyncio.timeout(SECONDS_MAX):
            stdout, stderr = await child.communicate(msgspec.json.encode(job))
    except TimeoutError:
        return Outcome(failure=f"the backup timed out after {SECONDS_MAX:g} seconds")
    finally:
        if child.returncode is None:
            with suppress(ProcessLookupError, TimeoutError):
                child.kill()
                # A process blocked on a dead network mount may not exit even after SIGKILL.
                await asyncio.wait_for(child.communicate(), KILL_SECONDS)
    if child.returncode == 0:
        return msgspec.json.decode(stdout, type=Outcome)
    if child.returncode == -9:  # SIGKILL, usually from the OOM killer
        return Outcome(failure=f"the backup process was killed {memory_hint()}")
    return Outcome(
        failure=f"the backup process exited with code {child.returncode}",
        detail=stderr[-2_000:].decode(errors="replace"),
    )
