# Builds the release images: `docker build --target operator .` and `docker build --target mover .` For development
# clusters, `cargo xtask deploy` builds images without a container engine.

# The workflows also use this stage, to run the tests and to build the plugin.
FROM docker.io/library/rust:1.100-bookworm AS toolchain

FROM toolchain AS build
WORKDIR /holdfast
COPY . .
RUN cargo build --locked --release --package=holdfast-operator --package=holdfast-mover --package=kubectl-holdfast

# The kopia version is pinned because the mover parses its output, uses its server's API and writes its format.
FROM docker.io/kopia/kopia:0.23.1 AS kopia

FROM gcr.io/distroless/cc-debian13:nonroot AS operator
COPY --from=build /holdfast/target/release/holdfast-operator /usr/bin/holdfast-operator
# The chart's notification CronJob runs the plugin.
COPY --from=build /holdfast/target/release/kubectl-holdfast /usr/bin/kubectl-holdfast
# Only user 65532 may enter the base image's working directory, but the pod may run as any user.
WORKDIR /
USER 65532:65532
ENTRYPOINT ["/usr/bin/holdfast-operator"]

FROM gcr.io/distroless/cc-debian13:nonroot AS mover
COPY --from=build /holdfast/target/release/holdfast-mover /usr/bin/holdfast-mover
COPY --from=kopia /bin/kopia /usr/bin/kopia
# Otherwise glibc keeps freed memory for each thread of a backup or restore, which adds up to hundreds of MiB.
ENV MALLOC_ARENA_MAX=2
# Otherwise a Restic backup looks for /etc/localtime several times for each file.
ENV TZ=UTC0
# Only user 65532 may enter the base image's working directory, but the pod may run as any user.
WORKDIR /
USER 65532:65532
ENTRYPOINT ["/usr/bin/holdfast-mover"]
