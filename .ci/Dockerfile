# A fresh Debian with the programs that .ci/run needs before it installs the rest. .ci/in-debian uses it.
FROM mambaorg/micromamba:2 AS micromamba

FROM debian:12
COPY --from=micromamba /bin/micromamba /usr/local/bin/
RUN apt-get -qq update \
 && apt-get -qq install --yes --no-install-recommends ca-certificates git libc6-dev make python3-venv \
 && git config --system --add safe.directory '*'
ENV LANG=C.UTF-8
# A Docker engine can't keep its images on the file system of a container.
VOLUME /var/lib/docker
