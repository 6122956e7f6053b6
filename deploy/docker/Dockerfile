# docker build -f deploy/docker/Dockerfile -t sluice .
# docker run --init --stop-timeout 60 --device /dev/fuse --cap-add SYS_ADMIN --cap-add LINUX_IMMUTABLE --security-opt apparmor=unconfined \
#   -v sluice-data:/var/lib/sluice sluice -- my-application
# FUSE passthrough needs Linux 6.9 or later. Without it, Sluice uses the slower plain path.
FROM debian:12 AS build
WORKDIR /src
COPY deploy/setup deploy/setup
RUN sh deploy/setup --no-build
COPY . .
RUN sh deploy/setup --no-packages

FROM debian:12-slim
RUN apt-get update \
  && apt-get install -y --no-install-recommends ca-certificates fuse3 sqlite3 libboost-json1.81.0 libboost-url1.81.0 libprotobuf-lite32 \
     libspdlog1.10 libfmt9 libfuse3-3 libisal2 liblz4-1 libssl3 libcurl4 libyaml-cpp0.7 libprometheus-cpp-core1.0 libsqlite3-0 \
  && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/build/release/sluice /usr/local/bin/sluice
RUN mkdir -p /srv/databases /var/lib/sluice
ENTRYPOINT ["sluice", "mount", "--data", "/var/lib/sluice", "/srv/databases"]
