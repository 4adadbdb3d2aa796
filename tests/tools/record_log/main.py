"""Record a reference log for a feature level.

Applies scripted and random commands and saves them to `level-LEVEL.log`, with periodic state
digests. Replaying the log must produce the same digests in every later version (`test_log.py`) and
on every machine (`test_determinism.py`).
"""

import argparse
import zlib
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from msgspec.structs import replace

from service.domain.acl.login import LogIn, SetAuthRecord
from service.domain.commands import Command, ExpireKeys, KvDelete, KvExpiring, KvPut, RaiseLevel
from service.domain.levels import BASELINE, FEATURE_LEVEL
from service.domain.origin import Origin
from service.features.history.deadlines import TTL_MARK
from tests.tools.record_log.generator import BATCH_MS, STAMP_MS, CommandGenerator
from tests.tools.record_log.rare_cases import RareCases
from tests.tools.record_log.recorder import Batch, Recorder
from tests.tools.record_log.rollout_generator import UUID_END
from tests.tools.record_log.texts import Variants

BATCHES = 600
SAVED, RESTORED = 200, 250
"""The full state is saved before batch ``SAVED`` and restored in batch ``RESTORED``."""
WRONG_CLOCK = 40
"""One in N batches comes from a leader whose clock is ahead."""


def record(level: int, seed: int, digest_every: int = 6) -> list[Batch]:
    """Generate and apply a log for a feature level.

    :param digest_every: compute a digest for one in N random batches. Digests dominate the run
        time.
    """
    with TemporaryDirectory() as folder, closing(Recorder(Path(folder))) as recorder:
        recorder.apply(RaiseLevel(level))
        for in_once in (False, True):
            reset = recorder.save()
            RareCases(recorder, in_once=in_once).add_outcomes()
            recorder.apply(*reset)
        reset = recorder.save()
        add_random(recorder, [level] * BATCHES, seed, digest_every)
        recorder.apply(*reset)
        # These cases come last, because their large state makes each digest slow.
        RareCases(recorder, in_once=True).exceed_limits()
    return recorder.batches


def record_upgrade(seed: int) -> list[Batch]:
    """Generate and apply a log that migrates a populated state from the baseline level.

    The level rises between the save and the restore, so the log migrates an older backup too.
    """
    levels = [BASELINE] * (RESTORED - 10) + [FEATURE_LEVEL] * 30
    with TemporaryDirectory() as folder, closing(Recorder(Path(folder))) as recorder:
        recorder.apply(RaiseLevel(BASELINE))
        add_random(recorder, levels, seed, digest_every=10)
    return recorder.batches


def add_random(recorder: Recorder, levels: list[int], seed: int, digest_every: int) -> None:
    """Apply random commands. Each command's variants go first, while they still match the state.

    :param levels: the feature level of each batch.
    """
    author = CommandGenerator(recorder.reader, levels[0], seed)
    variants = Variants(seed)
    for number, level in enumerate(levels):
        if level > author.level:
            add_login_write(recorder)
            add_old_ttls(recorder)
            recorder.apply(RaiseLevel(level))
            author.level = level
        ahead = 0 if (number + 1) % WRONG_CLOCK else WRONG_CLOCK // 2
        author.now_ms = recorder.now_ms = STAMP_MS + (number + ahead) * BATCH_MS
        batch: list[Command | bytes | None] = []
        for _ in range(author.size()):
            command = author.command()
            # Variants start after the save, because a restore rejects some of their records.
            batch += variants.of(command) if command and number >= SAVED else ()
            batch.append(command)
        if number == SAVED - 1:
            batch.append(KvDelete(b""))  # a snapshot can't contain this key
        if number == SAVED:
            add_login_write(recorder)
            add_old_ttls(recorder)
            restore = recorder.save()
        if number == RESTORED:
            batch += restore
        recorder.apply(*batch, has_digest=number % digest_every == 0)


def add_login_write(recorder: Recorder) -> None:
    """Write a key with a login token, so that the history has an auth method to migrate."""
    method = SetAuthRecord("sso", "", b"{}")
    recorder.apply(method, has_digest=False)
    accessor = f"{recorder.index:08}{UUID_END}"
    recorder.apply(
        LogIn(recorder.index, "sso", accessor, "ada", [], b"secret hash", 60_000),
        KvPut(b"login", accessor.encode(), origin=Origin(accessor)),
        replace(method, document=None),
    )


def add_old_ttls(recorder: Recorder) -> None:
    """Replace values that had TTLs, marked and not, so that the history has deadlines to infer."""
    marked = KvPut(b"marked", b"1", origin=Origin(address=TTL_MARK))
    recorder.apply(KvExpiring(marked, 60_000), KvPut(b"marked", b"2"), has_digest=False)
    for key, ttl_ms in ((b"expired", 1_000), (b"live", 10**8)):
        recorder.apply(
            *(KvExpiring(KvPut(key, it), ttl_ms) for it in (b"1", b"2")), has_digest=False
        )
    recorder.now_ms += 1_000
    recorder.apply(ExpireKeys(recorder.now_ms))


def write_log(name: str, log: list[Batch]) -> None:
    """Save a log's entries and digests in ``tests/compat``."""
    path = Path(__file__).parents[2] / "compat" / name
    recorded = [(batch.entries, batch.digest) for batch in log]
    path.write_bytes(zlib.compress(msgspec.msgpack.encode(recorded), 9))
    print(f"{path}: {path.stat().st_size} bytes")


def main() -> None:
    """Write ``level-N.log`` and ``level-N-migration.log``."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", type=int, choices=[FEATURE_LEVEL], help="the feature level")
    level = parser.parse_args().level
    write_log(f"level-{level}.log", record(level, seed=1))
    write_log(f"level-{level}-migration.log", record_upgrade(seed=1))
