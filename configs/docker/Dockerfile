# Builds the service of the README. Replace my-service with the name of your package.

# Both need the same C library.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUN_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked
RUN mkdir /empty /config && if [ -f library.toml ]; then cp library.toml /config; fi

FROM ${RUN_IMAGE}
COPY --from=build /src/target/release/my-service /usr/local/bin/my-service
# The certificate authorities, for requests over HTTPS. The slim image has none.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# Docker gives a new volume the owner of its folder. Without the folder, only root could write there.
COPY --from=build --chown=65532:65532 /empty /var/lib/sessions
COPY --from=build --chown=65532:65532 /empty /var/lib/data
# For Config::load("library.toml"), if your package has that file.
COPY --from=build --chown=65532:65532 /config /etc/my-service
WORKDIR /etc/my-service
USER 65532:65532
EXPOSE 8080 7001/udp
# Without a shell, which would keep SIGTERM from the service.
ENTRYPOINT ["/usr/local/bin/my-service"]
CMD ["0.0.0.0:8080"]
