"""WSGI entry point, imported by each Gunicorn worker. Settings come from the environment."""

import os

import gevent

from service.api.app import create_app
from service.api.fast.application import FastPath
from service.api.services import services
from service.features.routes import BLUEPRINTS
from service.ipc.client import AgentClient
from service.process.gc_tuning import tune_gc
from service.settings import load
from service.store.reader import Reader

SETTINGS_SECONDS = 2.0
"""How long a new worker waits for the agent to send the current settings.

After a reload, these can differ from the environment. On timeout, the worker starts anyway so that
it can report the problem to clients.
"""

tune_gc()
settings = load(os.environ)
client = AgentClient(settings.socket_path)
app = create_app(client, Reader(settings.data_dir), settings, BLUEPRINTS)
# Add your own Flask extensions, hooks, and app.wsgi_app middleware here.
application = FastPath(app)
client.start()
for loop in services(app).loops:
    gevent.spawn(loop)
if not client.await_settings(SETTINGS_SECONDS):
    # Fail closed: ACLs may be enabled, and only the agent can confirm that they aren't.
    services(app).permissions.enabled = True
