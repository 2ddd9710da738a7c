# Installs into /venv the members that a stage of the Dockerfile has copied, or only their requirements.
set -eu
members=$(dirname ./*/pyproject.toml ./*/*/pyproject.toml)
if [ "$1" = third-party ]; then
    python deploy/docker/third_party.py $members > third-party.txt
    /venv/bin/pip install -c constraints.txt -r third-party.txt
else
    pip wheel --no-deps --no-build-isolation --wheel-dir /wheels $members
    /venv/bin/pip install --no-deps /wheels/*.whl
    /venv/bin/pip check
fi
