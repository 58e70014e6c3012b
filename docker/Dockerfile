# Tercet's server and command-line tool, the C library, and nothing else: no shell, no package manager.
#
#   docker build -f docker/Dockerfile -t tercet .
#
# Where no images can be pulled, docker/base-images.sh makes the build image from the machine itself. The build needs cargo's
# registry or, as that image has them, the crates that Cargo.lock names. docker/prebuilt.sh runs the last stage alone.
ARG BUILD_IMAGE=rust:1-bookworm

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p tercet-server -p tercet-cli --bins \
    && docker/root.sh target/release /out \
    && rm -rf target

FROM scratch
COPY --from=build /out/files/ /
# A new volume takes over the owner of what it covers.
COPY --from=build --chown=10001:10001 /out/data/ /var/lib/

# No setting stands here: the environment would go before a file that is mounted at /etc/tercet/tercet.toml.
ENV TERCET_CONFIG=/etc/tercet/tercet.toml \
    TERCET_DEFAULTS=/usr/share/tercet/defaults.toml
# The Redis port, 6379, is off unless TERCET_RESP is set.
EXPOSE 7400 7480 6379
VOLUME /var/lib/tercet
USER 10001:10001
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=20s --retries=3 CMD ["/usr/bin/tercetd", "--check-ready"]
ENTRYPOINT ["/usr/bin/tercetd"]
