"""An HTTP/1.1 server that runs as a Gunicorn worker.

* :mod:`~service.worker.application` defines what the server needs from the WSGI application.
* :mod:`~service.worker.gunicorn_worker` defines the worker class, and :mod:`~service.worker.drain`
  shuts it down gracefully.
* :mod:`~service.worker.connection` serves one client, building on :mod:`~service.worker.channel`
  and :mod:`~service.worker.fast_path`.
* :mod:`~kvorum.serving.parser` and :mod:`~service.worker.body` parse requests, and
  :mod:`~service.worker.response` encodes responses.
* :mod:`~service.worker.timeouts` detects slow and disconnected clients.
* :mod:`~service.worker.buffers` limits buffer memory.
* :mod:`~service.worker.load_shedding` throttles clients that overload the worker.
"""
