# Tercet's server and command-line tool in a small image that runs as an ordinary user.
#
#   docker build -f docker/Dockerfile -t tercet .
#
# Where no images can be pulled, docker/base-images.sh makes both base images from the machine itself.
# The build needs cargo's registry or, as those base images have them, the crates that Cargo.lock names.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUN_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
# glommio's build script calls git for its C sources, which its package holds anyway, unless it is told where
# they are: so the build needs no git.
RUN cargo fetch --locked \
    && export GLOMMIO_LIBURING_DIR=$(echo "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/glommio-*/liburing) \
    && cargo build --release --locked -p server -p client --bins \
    && mkdir -p /out/bin /out/data \
    && for bin in tercetd tercet; do strip --strip-debug -o "/out/bin/$bin" "target/release/$bin"; done \
    && rm -rf target

FROM ${RUN_IMAGE}
COPY --from=build /out/bin/ /usr/local/bin/
COPY docker/health /usr/local/bin/tercet-health
# A new volume takes over the owner of what it covers.
COPY --from=build --chown=10001:10001 /out/data /var/lib/tercet

# Every setting of the server can be given as TERCET_*: see `tercetd --help`.
ENV TERCET_DATA_DIR=/var/lib/tercet \
    TERCET_LISTEN=0.0.0.0:7400 \
    TERCET_HTTP=0.0.0.0:7480
EXPOSE 7400 7480
VOLUME /var/lib/tercet
USER 10001:10001
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 CMD ["/usr/local/bin/tercet-health"]
ENTRYPOINT ["/usr/local/bin/tercetd"]
