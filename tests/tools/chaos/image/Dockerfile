# The companion container for each node in `make chaos`. It shares the node's network and volumes,
# so it can inject faults while the node runs the unmodified kvorum image.
ARG BASE_IMAGE=python:3.14-slim-trixie

FROM ${BASE_IMAGE} AS build
RUN apt-get -qq update && apt-get -qq install --yes --no-install-recommends gcc libc6-dev >/dev/null
COPY faults.c .
RUN gcc -O2 -Wall -Werror -shared -fPIC -o /faults.so faults.c

FROM ${BASE_IMAGE}
RUN apt-get -qq update && apt-get -qq install --yes --no-install-recommends iptables >/dev/null \
 && rm -rf /var/lib/apt/lists/* \
 && install --directory --owner=10001 --mode=0770 /data \
 && install -D --mode=0666 /dev/null /faults/knobs && truncate --size=4096 /faults/knobs
COPY --from=build /faults.so /faults/
STOPSIGNAL SIGKILL
CMD ["sleep", "infinity"]
