# The kvorum server image. From the repository root: docker build --file docker/Dockerfile .
# Works with the official Python base image or the local one from docker/base-image.sh. To support
# the classic builder as well as BuildKit, avoid heredocs, RUN --mount, and the syntax directive.
ARG BASE_IMAGE=python:3.14-slim-trixie

FROM ${BASE_IMAGE} AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 \
    PIP_NO_CACHE_DIR=1 \
    PIP_ROOT_USER_ACTION=ignore
WORKDIR /src
# Install dependencies first so that code changes don't invalidate this layer.
COPY requirements/run.lock requirements/extras.lock requirements/build.lock ./requirements/
RUN python3 -m venv /opt/build && python3 -m venv /opt/kvorum \
 && /opt/build/bin/pip install --quiet --only-binary :all: --no-deps --require-hashes --requirement requirements/build.lock \
 && /opt/kvorum/bin/pip install --quiet --only-binary :all: --no-deps --require-hashes --requirement requirements/run.lock --requirement requirements/extras.lock
COPY LICENSE ./
COPY client client
COPY raft raft
COPY service service
COPY docker/await-certificate.sh docker/contents.py docker/healthcheck.sh docker/
# Fix up Windows checkouts: CRLF line endings, lost file modes, and symlinks stored as text files.
RUN tr -d '\r' < docker/healthcheck.sh > /opt/kvorum/healthcheck.sh \
 && tr -d '\r' < docker/await-certificate.sh > /opt/kvorum/await-certificate.sh \
 && chmod 755 /opt/kvorum/*.sh \
 && ln -sf ../LICENSE client/ && ln -sf ../LICENSE raft/ && ln -sf ../LICENSE service/
# Build wheels with the locked build tools and verify their dependencies. Then remove pip and
# precompile bytecode, so that nothing is installed or compiled at run time.
RUN /opt/build/bin/pip wheel --quiet --no-deps --no-build-isolation --wheel-dir /wheels ./client ./raft ./service \
 && /opt/kvorum/bin/pip install --quiet --no-deps --no-index /wheels/*.whl \
 && /opt/kvorum/bin/pip check \
 && /opt/kvorum/bin/pip uninstall --quiet --yes pip \
 && /opt/kvorum/bin/python docker/contents.py > /opt/kvorum/contents.cdx.json \
 && /opt/kvorum/bin/python -m compileall -q /opt/kvorum/lib

FROM ${BASE_IMAGE}
ARG VERSION=5.0.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="kvorum" \
      org.opencontainers.image.description="A replicated, Consul-compatible configuration store with canary rollouts." \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
# Precompile the standard library: the official image ships without bytecode, and a read-only root
# can't cache it. New volumes inherit their mount point's owner and mode. We use group 0 because
# platforms such as OpenShift run the image as an arbitrary user in that group.
RUN groupadd --gid 10001 kvorum \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /data --shell /usr/sbin/nologin kvorum \
 && install --directory --owner=10001 --group=0 --mode=0770 /data /backups /authority /tls \
    /tls/node1 /tls/node2 /tls/node3 /tls/node4 /tls/node5 \
 && python3 -m compileall -q -x '/(site-packages|test|tests|idlelib|tkinter|turtledemo|lib2to3)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/kvorum /opt/kvorum
ENV PATH=/opt/kvorum/bin:${PATH} \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    KVORUM_DATA_DIR=/data \
    KVORUM_API_BIND=0.0.0.0:8500 \
    KVORUM_PEER_BIND=0.0.0.0:8300
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 8500 8300
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=30s --start-period=60s --retries=3 CMD ["/opt/kvorum/healthcheck.sh"]
ENTRYPOINT ["kvorum"]
CMD ["server"]
