# Adds the etcd that serves now to Ringbolt's image, for --move-from. See docs/migrate.md.
ARG ETCD_IMAGE
FROM ${ETCD_IMAGE} AS etcd

FROM localhost/ringbolt
COPY --from=etcd /usr/local/bin/etcd /usr/local/bin/etcd.old
