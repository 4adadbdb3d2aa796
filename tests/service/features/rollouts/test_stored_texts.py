"""The stored sentences about rollouts never change, because they are part of the state's digest."""

from service.domain.rollouts import (
    Cause,
    CauseKind,
)
from service.domain.stored_texts import rollouts as texts


def test_summaries_in_the_history_are_frozen() -> None:
    """From level 6 on, an end has the code of its cause, and no text of a client."""
    assert texts.began(7, ["1", "25%"]) == "rollout 7 began, with the steps 1, 25%"
    assert texts.promoted(7) == "rollout 7 was promoted"
    assert texts.wrote(7) == "rollout 7 wrote its keys"
    assert texts.reverted(7, 9) == "rollout 7 was withdrawn, and reverted change 9"
    assert texts.ended(7, "unconfirmed", "why") == "rollout 7 is unconfirmed: why"
    assert texts.ended(7, "done", Cause(CauseKind.CONFIRMED)) == "rollout 7 is done"
    requested = Cause(CauseKind.REQUESTED, detail="why")
    assert texts.ended(7, "withdrawn", requested) == "rollout 7 was withdrawn: requested"
    assert texts.LEADER == "the leader"
    assert texts.INSTANCES_FAILED == "too many instances have failed"
    assert texts.GATE_FAILED == "a gate has failed"
