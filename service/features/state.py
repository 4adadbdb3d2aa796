"""Lists the features that add tables or commands to the replicated state."""

from service.features.backup import apply as backup
from service.features.catalog import apply as catalog
from service.features.events import apply as events
from service.features.history import apply as history
from service.features.login import apply as login
from service.features.protection import apply as protection
from service.features.rollouts import apply as rollouts
from service.features.schemas import apply as schemas
from service.features.ttl import apply as ttl
from service.store.registry import Registry

REGISTRY = Registry(
    backup.STATE,
    catalog.STATE,
    events.STATE,
    history.STATE,
    login.STATE,
    protection.STATE,
    rollouts.STATE,
    schemas.STATE,
    ttl.STATE,
)
