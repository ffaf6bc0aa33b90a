# Builds the service of the README. Replace my-service with the name of your package.

# Both need the same C library.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUN_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked
RUN mkdir /sessions

FROM ${RUN_IMAGE}
COPY --from=build /src/target/release/my-service /usr/local/bin/my-service
# Docker gives a new volume the owner of this folder. Without the folder, only root could write there.
COPY --from=build --chown=65532:65532 /sessions /var/lib/sessions
USER 65532:65532
EXPOSE 8080 7001/udp
# Without a shell, which would keep SIGTERM from the service.
ENTRYPOINT ["/usr/local/bin/my-service"]
CMD ["0.0.0.0:8080"]
