# An image with only replica-node, to run beside an application. In a clone of this repository:
#
#   git archive HEAD | docker build -f configs/node.Dockerfile -t replica-node:1 -

ARG BUILD_IMAGE=rust:1-bookworm
# The program is static, so any image will do. Choose another one if you want a shell.
ARG RUN_IMAGE=scratch

FROM ${BUILD_IMAGE} AS build
# `release` compiles sooner, and serves fewer requests.
ARG PROFILE=dist
WORKDIR /src
COPY . .
RUN sh scripts/packaging/static.sh "$PROFILE" /replica-node
RUN mkdir /sessions

# `cargo x dist` builds its image with this stage too.
FROM ${RUN_IMAGE}
COPY --from=build /replica-node /usr/local/bin/replica-node
# Docker gives a new volume the owner of this folder. Without the folder, only root could write there.
COPY --from=build --chown=65532:65532 /sessions /var/lib/sessions
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/replica-node"]
CMD ["run"]
