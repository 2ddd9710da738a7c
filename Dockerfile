# The Python images. Build context: the root of the repository. docker build --target storage .
# After a change, run deploy/docker/split_dockerfile.py.
# Every program runs under an init, because Linux drops a signal to process 1 until that has a handler.

FROM python:3.14.8-slim-trixie AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /src
COPY constraints.txt ./
RUN python -m venv /venv && pip install -c constraints.txt hatchling
# Third-party packages have a layer of their own, which lasts until a pyproject.toml changes.
COPY deploy/docker/install.sh deploy/docker/third_party.py deploy/docker/
COPY protos/pyproject.toml protos/
COPY libs/core/pyproject.toml libs/core/
COPY libs/rpc/pyproject.toml libs/rpc/

FROM python:3.14.8-slim-trixie AS runtime
RUN useradd --uid 10001 --user-group --create-home --home-dir /var/lib/aquifer aquifer
COPY deploy/docker/aquifer-ready /usr/local/bin/
RUN chmod 755 /usr/local/bin/aquifer-ready
ENV PATH=/venv/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
WORKDIR /var/lib/aquifer

FROM build AS storage-build
COPY clients/python/pyproject.toml clients/python/
COPY services/storage/pyproject.toml services/storage/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY services/storage services/storage
RUN sh deploy/docker/install.sh members

FROM runtime AS storage
COPY --from=storage-build /venv /venv
RUN mkdir keys
ENV AQUIFER_STORAGE_GRPC__LISTEN=0.0.0.0:7100
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7199
EXPOSE 7100
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-storage"]

FROM build AS metadata-build
COPY clients/python/pyproject.toml clients/python/
COPY services/metadata/pyproject.toml services/metadata/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY services/metadata services/metadata
RUN sh deploy/docker/install.sh members

FROM runtime AS metadata
COPY --from=metadata-build /venv /venv
ENV AQUIFER_METADATA_GRPC__LISTEN=0.0.0.0:7200
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7299
EXPOSE 7200
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-metadata"]

FROM build AS manager-build
COPY clients/python/pyproject.toml clients/python/
COPY services/manager/pyproject.toml services/manager/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY services/manager services/manager
RUN sh deploy/docker/install.sh members

FROM runtime AS manager
COPY --from=manager-build /venv /venv
RUN mkdir data
VOLUME /var/lib/aquifer/data
ENV AQUIFER_MANAGER_DATA_DIR=/var/lib/aquifer/data
ENV AQUIFER_MANAGER_GRPC__LISTEN=0.0.0.0:7300
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7399
EXPOSE 7300
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-manager"]

FROM build AS coordinator-build
COPY clients/python/pyproject.toml clients/python/
COPY services/coordinator/pyproject.toml services/coordinator/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY services/coordinator services/coordinator
RUN sh deploy/docker/install.sh members

FROM runtime AS coordinator
COPY --from=coordinator-build /venv /venv
ENV AQUIFER_COORDINATOR_GRPC__LISTEN=0.0.0.0:7800
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7899
EXPOSE 7800
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-coordinator"]

FROM build AS broker-build
COPY clients/python/pyproject.toml clients/python/
COPY clients/broker/pyproject.toml clients/broker/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY clients/broker clients/broker
RUN sh deploy/docker/install.sh members

FROM runtime AS broker
COPY --from=broker-build /venv /venv
RUN mkdir data
VOLUME /var/lib/aquifer/data
ENV AQUIFER_READINESS_LISTEN=127.0.0.1:7499
EXPOSE 9092 7400
HEALTHCHECK --interval=30s --timeout=5s --start-period=120s CMD ["aquifer-ready"]
# The configuration is mounted: it names this node and its neighbours.
ENTRYPOINT ["dumb-init", "--single-child", "aquifer-broker"]
CMD ["/etc/aquifer/server.properties"]

FROM build AS admin-build
COPY clients/python/pyproject.toml clients/python/
COPY clients/admin/pyproject.toml clients/admin/
RUN sh deploy/docker/install.sh third-party
COPY protos protos
COPY libs libs
COPY clients/python clients/python
COPY clients/admin clients/admin
RUN sh deploy/docker/install.sh members

FROM runtime AS admin
COPY --from=admin-build /venv /venv
HEALTHCHECK NONE
# Without --single-child, the command owns the terminal, and gets each Ctrl-C once.
ENTRYPOINT ["dumb-init", "aquifer"]
CMD ["--help"]

# The last stage is the default, and no image is right for every purpose.
FROM runtime AS no-target
RUN echo "Choose an image: --target storage, metadata, manager, coordinator, broker or admin" >&2 && false
