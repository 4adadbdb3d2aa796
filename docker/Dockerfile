# The image of one kvorum node: `docker build --file docker/Dockerfile .` from the top of the repository.
# Builds with BuildKit and with the classic builder, on the official Python image and on the local one of
# docker/base-image.sh; for that, no heredocs, no RUN --mount and no syntax line.
ARG BASE_IMAGE=python:3.13-slim-trixie

FROM ${BASE_IMAGE} AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 \
    PIP_NO_CACHE_DIR=1 \
    PIP_ROOT_USER_ACTION=ignore
WORKDIR /src
# The lock files come first, so that a change of the code does not install the packages again.
COPY requirements/run.lock requirements/extras.lock requirements/build.lock ./requirements/
RUN python3 -m venv /opt/build && python3 -m venv /opt/kvorum \
 && /opt/build/bin/pip install --quiet --only-binary :all: --no-deps --require-hashes --requirement requirements/build.lock \
 && /opt/kvorum/bin/pip install --quiet --only-binary :all: --no-deps --require-hashes --requirement requirements/run.lock --requirement requirements/extras.lock
COPY LICENSE ./
COPY client client
COPY raft raft
COPY service service
COPY docker/contents.py docker/healthcheck.sh docker/
# A checkout may have Windows line ends, any file modes, and text files in place of symbolic links.
RUN tr -d '\r' < docker/healthcheck.sh > /opt/kvorum/healthcheck.sh && chmod 755 /opt/kvorum/healthcheck.sh \
 && ln -sf ../LICENSE client/ && ln -sf ../LICENSE raft/ && ln -sf ../LICENSE service/
# The wheels are made with the locked build tools. The final image compiles nothing and installs nothing: bytecode
# is written here, pip leaves, and what is imported is what the lock says (pip check).
RUN /opt/build/bin/pip wheel --quiet --no-deps --no-build-isolation --wheel-dir /wheels ./client ./raft ./service \
 && /opt/kvorum/bin/pip install --quiet --no-deps --no-index /wheels/*.whl \
 && /opt/kvorum/bin/pip check \
 && /opt/kvorum/bin/pip uninstall --quiet --yes pip \
 && /opt/kvorum/bin/python docker/contents.py > /opt/kvorum/contents.cdx.json \
 && /opt/kvorum/bin/python -m compileall -q /opt/kvorum/lib

FROM ${BASE_IMAGE}
ARG VERSION=1.3.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="kvorum" \
      org.opencontainers.image.description="A replicated configuration store that keeps answering, and never lies, while machines die." \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
# The official Python image ships without bytecode of the standard library, and a read-only root cannot keep any:
# every start would compile it again. A new volume gets the owner and the mode of its directory. The group is 0,
# because OpenShift and others run the image as an arbitrary user of this group.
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
