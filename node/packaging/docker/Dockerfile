# An image with both programs: docker build -f node/packaging/docker/Dockerfile -t quipu .
FROM rust:1.95-bookworm AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
# Strip the debug information, which makes up most of the binaries' size.
RUN cargo build --release --locked --package quipu-node --package quipu-tools \
    && for program in quipu quipu-node; do \
        strip --strip-debug -o "/usr/local/bin/$program" "target/release/$program" || exit 1; \
    done

FROM debian:bookworm-slim AS runtime
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --home-dir /var/lib/quipu quipu \
    && install -d -o quipu -g quipu -m 0750 /var/lib/quipu
COPY --from=build /usr/local/bin/quipu /usr/local/bin/quipu-node /usr/bin/
COPY node/packaging/docker/found.sh /usr/share/quipu/found.sh
COPY node/packaging/docker/health.sh /usr/share/quipu/health.sh
USER quipu
VOLUME /var/lib/quipu
# 7400: QUIC for nodes and clients. 7500: health checks and metrics.
EXPOSE 7400/udp 7500/tcp
# Requests the node's /livez. The start period allows for checking the stored data, and ends at the first success.
HEALTHCHECK --interval=10s --timeout=6s --start-period=1h --retries=6 \
    CMD ["/usr/share/quipu/health.sh", "/proc/1/cmdline"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["quipu-node"]
CMD ["run", "--dir", "/var/lib/quipu"]

# The image of compose.yaml.
FROM runtime AS trial
USER root
RUN apt-get update \
    && apt-get install -y --no-install-recommends socat \
    && rm -rf /var/lib/apt/lists/*
COPY node/packaging/docker/prepare-trial.sh node/packaging/docker/forward.sh /usr/share/quipu/
USER quipu

# The last stage is the default.
FROM runtime
