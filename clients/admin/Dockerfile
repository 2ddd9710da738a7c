# Build context: the root of the repository. docker build -f clients/admin/Dockerfile .
FROM python:3.11.14-slim-bookworm AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /src
COPY constraints.txt ./
RUN python -m venv /venv && pip install -c constraints.txt hatchling
# Third-party packages have a layer of their own, which lasts until a pyproject.toml changes.
COPY deploy/docker/third_party.py deploy/docker/
COPY protos/pyproject.toml protos/
COPY libs/core/pyproject.toml libs/core/
COPY libs/rpc/pyproject.toml libs/rpc/
COPY clients/python/pyproject.toml clients/python/
COPY clients/admin/pyproject.toml clients/admin/
RUN python deploy/docker/third_party.py protos libs/core libs/rpc clients/python clients/admin > third-party.txt \
    && /venv/bin/pip install -c constraints.txt -r third-party.txt
COPY protos protos
COPY libs/core libs/core
COPY libs/rpc libs/rpc
COPY clients/python clients/python
COPY clients/admin clients/admin
RUN pip wheel --no-deps --no-build-isolation --wheel-dir /wheels ./protos ./libs/core ./libs/rpc ./clients/python ./clients/admin \
    && /venv/bin/pip install --no-deps /wheels/*.whl \
    && /venv/bin/pip check

FROM python:3.11.14-slim-bookworm
RUN useradd --uid 10001 --user-group --create-home --home-dir /var/lib/aquifer aquifer
COPY --from=build /venv /venv
ENV PATH=/venv/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
WORKDIR /var/lib/aquifer
HEALTHCHECK NONE
ENTRYPOINT ["aquifer"]
CMD ["--help"]
