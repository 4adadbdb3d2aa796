"""Chooses the backups that the rule ``backup_keep`` no longer needs."""

from collections.abc import Iterable

from kvorum.archive.names import Backup, backups_among
from service.settings.backups import Keep

_DAY_SECONDS = 86_400
_DAYS_SINCE_MONDAY = 3  # 1 January 1970 was a Thursday


def surplus(names: Iterable[str], new: Backup, keep: Keep) -> list[Backup]:
    """The backups to remove. The rule counts the days and weeks (in UTC) that have a backup, so
    neither a pause nor a jump of the clock makes many backups expire at once.

    :param names: the names of all files at the backup destination. Only earlier backups of this
        cluster are removed.
    :param new: the backup that was just verified.
    """
    earlier = [one for one in backups_among(names) if one.cluster == new.cluster and one < new]
    newest_first = [new, *reversed(earlier)]
    days: dict[int, Backup] = {}
    weeks: dict[int, Backup] = {}
    for one in newest_first:
        day = one.seconds // _DAY_SECONDS
        days.setdefault(day, one)
        weeks.setdefault((day + _DAYS_SINCE_MONDAY) // 7, one)
    kept = {
        *newest_first[: keep.last],
        *list(days.values())[: keep.daily],
        *list(weeks.values())[: keep.weekly],
    }
    return [one for one in earlier if one not in kept]
