# The node, the balancer with its libraries, and an empty folder that belongs to the user of the
# nodes: a new volume that is mounted there gets the same owner. `cargo x compose` builds this image.
FROM scratch
ARG OWNER=65532
LABEL replica.compose="yes"
COPY root /
COPY --chown=${OWNER}:${OWNER} data /data
WORKDIR /etc/replica
USER ${OWNER}:${OWNER}
ENTRYPOINT ["/replica-node"]
CMD ["run"]
