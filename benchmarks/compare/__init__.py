"""Compares kvorum with other stores on one machine: ``python -m benchmarks compare``.

``systems`` starts the clusters, and ``limits`` fills kvorum's tables. ``rows`` says what is
measured, and ``dialects`` encodes the requests for each system. ``load`` measures rates and
latencies, with ``grpc`` for etcd. ``instances`` measures thousands of clients, with ``crowd``.
``nodes`` measures restarts and memory. ``results`` defines what a run stores, ``report`` and
``chart`` render it, and ``publish`` updates the documentation.
"""
