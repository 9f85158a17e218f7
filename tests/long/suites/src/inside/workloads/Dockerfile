# The build workloads, one target each. The base has busybox, and generated layers with /data and /many.
# These two directories and /out are compared in the built image.
ARG BASE=scratch

FROM $BASE AS run
RUN mkdir /out && cp /data/own0 /out && find /data -xdev | sort >/out/seen

FROM $BASE AS edits
RUN mkdir /out && rm /data/own0 && rm -r /many && mkdir /many && echo new >/many/new
RUN ln /data/own1 /out/hard && echo more >>/data/link0 && chmod 600 /data/large1
# Only the content changes, and not the size or the modification time.
RUN touch -r /data/own2 /tmp/time && printf new >/data/own2 && touch -r /tmp/time /data/own2
RUN cp -al /data /out/linked && mv /many /out/moved && mkdir /many

FROM $BASE AS base

FROM base AS stages
COPY --from=base /data /out/base
COPY --from=edits /data /out/edited
COPY --from=edits --chown=1000:2000 /out /out/owned

FROM base AS mounts
RUN --mount=type=cache,target=/cache cp -a /data /cache
RUN --mount=type=cache,target=/cache cp -a /cache /out
RUN --mount=type=cache,from=base,source=/data,target=/cache cp -a /cache /out/cached
# With any snapshotter, BuildKit hashes the source of a bind mount for its cache key. So these mount only /data.
RUN --mount=from=base,source=/data,target=/mnt cp -a /mnt /out/bound && find /mnt -xdev -type f | sort >/out/seen
RUN --mount=from=base,source=/data,target=/mnt stat -c %d /mnt /mnt/own* | sort -u | wc -l >/out/devices
# This stage is still an active snapshot, so BuildKit rewrites its mount options to make it read-only.
RUN --mount=from=run,source=/data,target=/mnt stat -c %d /mnt /mnt/own* | sort -u | wc -l >>/out/devices
RUN --mount=from=base,source=/data,target=/mnt,rw echo more >>/mnt/own0 && cp /mnt/own0 /out
RUN --mount=target=/mnt cp /mnt/Dockerfile /out

FROM base AS link
COPY --link Dockerfile /out/
COPY --link --from=base /data /out/data

FROM link AS link_run
RUN cp -a /data /out/seen && ls /many >/out/many && rm /data/own0 /out/Dockerfile
