# The image has one static binary and two empty directories. `make image` prepares them.
FROM scratch
COPY chorale /chorale
COPY --chown=65532:65532 data /data
COPY --chown=65532:65532 data /tmp
USER 65532:65532
VOLUME /data
# API, HTTP (/v1, health and metrics), Raft, and gossip over TCP and UDP.
# Untrusted networks must reach only the proxy, and none of these ports: see proxy/public.conf.
EXPOSE 7070 7071 7072 7073 7073/udp
# The node listens on all addresses, so it needs TLS or CHORALE_INSECURE=true: see deploy/README.md.
# "docker stop" kills the process after 10 s, so the node must finish its shutdown before that.
ENV CHORALE_DATA=/data \
    CHORALE_API_ADDR=0.0.0.0:7070 \
    CHORALE_HTTP_ADDR=0.0.0.0:7071 \
    CHORALE_RAFT_ADDR=0.0.0.0:7072 \
    CHORALE_GOSSIP_ADDR=0.0.0.0:7073 \
    CHORALE_SHUTDOWN_TIMEOUT=8s
HEALTHCHECK --interval=5s --timeout=4s --start-period=30s CMD ["/chorale", "status", "--ready", "--addr", "127.0.0.1:7070"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/chorale"]
CMD ["serve"]
