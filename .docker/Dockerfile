# A drop-in replacement for the official Redis and Valkey images. Build it in the repository root:
#
#   docker build --file .docker/Dockerfile --tag redis-rust .
#
# The image contains only the binary, and the CA certificates for backups to S3. To include a shell,
# add: --build-arg BASE=busybox
ARG BASE=scratch

FROM rust:1 AS build
ENV RUSTFLAGS="-C target-feature=+crt-static" CARGO_PROFILE_RELEASE_STRIP=symbols
COPY . /source
RUN cargo install --locked --no-track --path /source --root /out/usr/local \
    --target $(uname -m)-unknown-linux-gnu
# The binary chooses its mode from the name of the link through which it is invoked.
RUN for name in docker-entrypoint.sh redis-server redis-cli redis-check-rdb redis-check-aof \
    valkey-server valkey-cli valkey-check-rdb valkey-check-aof; \
    do ln -s redis-rust /out/usr/local/bin/$name; done
RUN cp --parents /etc/ssl/certs/ca-certificates.crt /out
RUN mkdir -p /volume/data

FROM $BASE
COPY --from=build /out/ /
COPY --from=build --chown=999:999 /volume/ /
# A configuration file and command-line arguments override these defaults.
ENV REDIS_RUST_DEFAULTS="--protected-mode no --maxmemory 80%"
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
