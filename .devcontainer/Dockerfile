# The dev container. It is unprivileged, so `cargo xtask demo` and `cargo xtask test` run in rootless mode.

FROM docker.io/library/rust:1.100-bookworm
RUN rustup component add clippy rustfmt
# conda-forge lacks some programs for arm64, which are then built with Go.
COPY --from=docker.io/library/golang:1.27-bookworm /usr/local/go /usr/local/go
COPY --from=docker.io/mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/micromamba
ENV PATH=/usr/local/go/bin:$PATH
