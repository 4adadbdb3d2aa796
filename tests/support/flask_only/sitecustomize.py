"""Put this directory on a node's ``PYTHONPATH`` to run it without the fast paths.

Python imports this module at startup, which lets us give Gunicorn a different application.
"""

import sys

if sys.argv[-1] == "service.wsgi:application":
    sys.argv[-1] = "flask_only_wsgi:app"
