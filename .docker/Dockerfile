# An image that stands in for the official images of Redis and Valkey. Build it in the top folder:
#
#   docker build --file .docker/Dockerfile --tag redis-rust .
#
# The image contains only the program. For a shell, add: --build-arg BASE=busybox
ARG BASE=scratch

FROM rust:1 AS build
ENV RUSTFLAGS="-C target-feature=+crt-static" CARGO_PROFILE_RELEASE_STRIP=symbols
COPY . /source
RUN cargo install --locked --no-track --path /source --root /out/usr/local \
    --target $(uname -m)-unknown-linux-gnu
# The name of a link tells the program what to do.
RUN for name in docker-entrypoint.sh redis-server redis-cli redis-check-rdb redis-check-aof \
    valkey-server valkey-cli valkey-check-rdb valkey-check-aof; \
    do ln -s redis-rust /out/usr/local/bin/$name; done
RUN mkdir -p /volume/data

FROM $BASE
COPY --from=build /out/ /
COPY --from=build --chown=999:999 /volume/ /
# A configuration file and the arguments override these defaults.
ENV REDIS_RUST_DEFAULTS="--protected-mode no --maxmemory 80%"
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
