# An image of replica-node, to run beside an application. In a clone of this repository:
#
#   git archive HEAD | docker build -f configs/node.Dockerfile -t replica-node:1 -

# Both need the same C library.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUN_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked -p replica-node

FROM ${RUN_IMAGE}
COPY --from=build /src/target/dist/replica-node /usr/local/bin/replica-node
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/replica-node"]
CMD ["run"]
