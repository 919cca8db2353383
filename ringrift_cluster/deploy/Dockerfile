# An image for voters and followers. Build it from the root of the repository:
#
#     docker build -f deploy/Dockerfile -t ringrift-cluster .

# A Debian or Ubuntu image that has the command python3.14, or whose distribution has that package.
ARG BASE=python:3.14-slim
FROM ${BASE}

RUN if ! python3.14 -c 'import ensurepip' 2>/dev/null; then \
        apt-get update \
        && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ca-certificates python3.14-venv \
        && rm -rf /var/lib/apt/lists/*; \
    fi \
    && groupadd --gid 10001 ringrift \
    && useradd --uid 10001 --gid 10001 --home-dir /data --no-create-home --no-log-init ringrift \
    && install -d -o 10001 -g 10001 /data \
    && python3.14 -m venv /opt/ringrift/venv
ENV PATH=/opt/ringrift/venv/bin:$PATH

# Comma-separated package extras. With an empty value, the image has no torch and cannot run the built-in workloads.
ARG EXTRAS=workloads
# The package index of another build of torch, such as https://download.pytorch.org/whl/cpu. An index that lacks the
# pinned version, such as that of a build for CUDA 12, supplies its latest earlier version.
ARG TORCH_INDEX=
COPY . /usr/src/ringrift-cluster
RUN cd /usr/src/ringrift-cluster \
    && if [ -n "$TORCH_INDEX" ]; then \
        pip install --no-cache-dir --no-deps --index-url "$TORCH_INDEX" "$(sed -n 's/^torch==/torch<=/p' constraints.txt)" \
        && sed -i '/^torch==/d' constraints.txt; \
    fi \
    && pip install --no-cache-dir -c constraints.txt ".${EXTRAS:+[$EXTRAS]}" \
    && rm -rf /usr/src/ringrift-cluster

# The node writes only below /data, so the root file system can be read-only.
ENV HOME=/data TMPDIR=/data RINGRIFT_DATA_DIR=/data/node
# The NVIDIA Container Toolkit adds the driver to the standard paths, but GKE only mounts it at /usr/local/nvidia.
ENV NVIDIA_DRIVER_CAPABILITIES=compute,utility \
    PATH=$PATH:/usr/local/nvidia/bin \
    LD_LIBRARY_PATH=/usr/local/nvidia/lib:/usr/local/nvidia/lib64${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
VOLUME /data
WORKDIR /data
# Kubernetes can verify runAsNonRoot only for a numeric user.
USER 10001:10001
EXPOSE 8770 8771
# As PID 1, the node reaps orphaned processes and forwards signals, so it needs no init program.
ENTRYPOINT ["ringrift-node"]
CMD ["serve"]
