"""Converts the refusals of rollouts to problem+json (RFC 9457)."""

from collections.abc import Iterator
from contextlib import contextmanager

from service.api import shares
from service.api.http.errors import RequestRefused
from service.api.http.problem_json import problem_answer
from service.api.http.types import Answer
from service.domain.quoting import quote_start
from service.features.history.errors import Refused
from service.features.history.routes import problems
from service.features.rollouts import plan

_KINDS = {
    plan.ROLLOUT_ACTIVE: (
        409,
        "Another rollout is active",
        "rollout {id} is active on these keys; wait for it, or withdraw it",
    ),
    plan.TOO_MANY_ROLLOUTS: (
        409,
        "Too many rollouts are active",
        f"at most {plan.ACTIVE_MAX} rollouts can be active at a time, and {shares.RULE}",
    ),
    plan.NO_INSTANCES: (
        409,
        "No instance can try the change",
        "no instance that uses the changed keys is running, healthy and free of other rollouts",
    ),
    plan.VALUES_NOT_KEPT: (
        409,
        "The change could not be reverted",
        "a revert needs the old values of {keys}; turn them on with kvorum retention",
    ),
    plan.NO_SUCH_ROLLOUT: (404, "The rollout does not exist", "no rollout has the id {id}"),
    plan.ROLLOUT_ENDED: (409, "The rollout has ended", "rollout {id} has already ended"),
}


class Refusal(RequestRefused):
    """A refusal of a rollout, or of the history.

    :param more: a sentence that is added to the usual text.
    """

    def __init__(self, refused: Refused, more: str = "") -> None:
        super().__init__(409, refused.kind)
        self._refused, self._more = refused, more

    def answer(self, method: str) -> Answer:
        """Create the response."""
        refused, plain = self._refused, {"REQUEST_METHOD": method, "QUERY_STRING": ""}
        if refused.kind not in _KINDS:
            return problems.answer(plain, refused)
        status, title, text = _KINDS[refused.kind]
        text = text.format(id=refused.oldest, keys=", ".join(map(quote_start, refused.keys)))
        detail = ". ".join(filter(None, (text, self._more)))
        return problem_answer(
            plain, status, problems.problem_of(refused.kind, title, status, detail)
        )


@contextmanager
def converted() -> Iterator[None]:
    """Raise a :class:`Refusal` for each refusal within a ``with`` block."""
    try:
        yield
    except Refused as refused:
        raise Refusal(refused) from None
