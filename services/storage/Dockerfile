# Generated from the root Dockerfile by deploy/docker/split_dockerfile.py. Do not edit.
FROM python:3.14.8-slim-trixie AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /src
COPY constraints.txt ./
RUN python -m venv /venv && pip install -c constraints.txt hatchling
COPY deploy/docker/install.sh deploy/docker/third_party.py deploy/docker/
COPY protos/pyproject.toml protos/
COPY libs/core/pyproject.toml libs/core/
COPY libs/rpc/pyproject.toml libs/rpc/
FROM build AS storage-build
COPY clients/python/pyproject.toml clients/python/
COPY services/storage/pyproject.toml services/storage/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY services/storage services/storage
RUN sh deploy/docker/install.sh members
FROM python:3.14.8-slim-trixie AS runtime
RUN useradd --uid 10001 --user-group --create-home --home-dir /var/lib/aquifer aquifer
COPY deploy/docker/aquifer-ready /usr/local/bin/
RUN chmod 755 /usr/local/bin/aquifer-ready
ENV PATH=/venv/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
WORKDIR /var/lib/aquifer
FROM runtime AS storage
COPY --from=storage-build /venv /venv
RUN mkdir keys
ENV AQUIFER_STORAGE_GRPC__LISTEN=0.0.0.0:7100
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7199
EXPOSE 7100
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-storage"]
