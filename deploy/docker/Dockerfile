# docker build -f deploy/docker/Dockerfile -t sluice .
# See docs/guides/mount.md.
FROM debian:12 AS build
WORKDIR /src
COPY --from=docker.io/mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
COPY deploy/setup deploy/toolchain deploy/
RUN sh deploy/setup --csi --no-build
COPY . .
RUN sh deploy/setup --csi --no-packages && cpack --preset release

# `--build-context package=DIRECTORY` replaces this stage with a package that is already built.
FROM scratch AS package
COPY --from=build /src/build/release/package/*.deb /

# With the binary in it, /opt/sluice can be copied into any other image.
FROM debian:12-slim AS installed
COPY --from=package sluice_*.deb /tmp/
RUN apt-get update \
  && apt-get install -y --no-install-recommends /tmp/sluice_*.deb ca-certificates fuse3 sqlite3 tzdata \
  && mkdir /opt/sluice/bin && ln /usr/bin/sluice /opt/sluice/bin \
  && rm -rf /var/lib/apt/lists/* /tmp/sluice_*.deb

# `--target csi` builds the image of the CSI plugin; see docs/guides/kubernetes.md.
# It contains `sluice` too, which serves the volumes of claims.
FROM installed AS csi
COPY --from=package sluice-csi_*.deb /tmp/
RUN apt-get update \
  && apt-get install -y --no-install-recommends /tmp/sluice-csi_*.deb \
  && rm -rf /var/lib/apt/lists/* /tmp/sluice-csi_*.deb
ENTRYPOINT ["sluice-csi"]

FROM installed
RUN mkdir -p /srv/databases /var/lib/sluice
ENTRYPOINT ["sluice", "mount", "--data", "/var/lib/sluice", "/srv/databases"]
