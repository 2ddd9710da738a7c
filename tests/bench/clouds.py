"""Copies and cold reads through the storage service on each cloud's emulator, relative to that
cloud's library with its defaults.
"""

import asyncio
import os
import statistics
import sys
import tempfile
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import builders
import psutil
from aquifer_client import GrpcRemoteStorageManager
from aquifer_rpc.process.allocator import keep_freed_memory
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.servers.emulators import Azurite, FakeGcsServer
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor
from azure.storage.blob import BlobClient
from bench.rounds import round_count, round_ratios
from bench.storage import GIB, SEGMENT_BYTES, offsets_after, random_log, read_segment
from google.auth.credentials import AnonymousCredentials
from google.auth.transport.requests import AuthorizedSession
from google.cloud.storage import Client

_RATIOS = (
    ("copy_over_library", "copy_mb_s", "library_upload_mb_s"),
    ("read_cold_over_library", "read_cold_mb_s", "library_download_mb_s"),
)


def _azure_library(options):
    """Functions that upload from a file and download into one."""
    blob = BlobClient(
        options.endpoint,
        options.container,
        "library",
        credential={"account_name": options.account, "account_key": options.account_key},
        api_version="2025-01-05",
        use_env_settings=False,
    )
    return partial(blob.upload_blob, overwrite=True), lambda to: blob.download_blob().readinto(to)


def _gcs_library(options):
    """Functions that upload from a file and download into one."""
    session = AuthorizedSession(AnonymousCredentials())
    session.trust_env = False
    client = Client(
        project=None,
        credentials=session.credentials,
        client_options={"api_endpoint": options.endpoint},
        _http=session,
    )
    bucket = client.bucket(options.bucket)
    return (
        lambda file: bucket.blob("library").upload_from_file(file),
        lambda to: bucket.blob("library").download_to_file(to),
    )


async def _measure(name, kind, library):
    """Moves a 256 MiB segment each way, in interleaved rounds."""
    keep_freed_memory()
    log = random_log(SEGMENT_BYTES)
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as text:
        folder = Path(text)
        (file := folder / "segment.log").write_bytes(log)
        emulator = kind(folder, bucket="aquifer")
        transfers = library(emulator.options(emulator.bucket))
        async with _storage(emulator, folder) as (client, processes):
            rounds = [
                await _round(client, processes, log, file, transfers) for _ in range(round_count())
            ]
    figures = round_ratios(rounds, _RATIOS)
    for figure in rounds[0]:
        figures[figure] = statistics.median(each[figure] for each in rounds)
    return {f"{name}_{figure}": value for figure, value in figures.items()}


async def _round(client, processes, log, file, transfers):
    upload, download = transfers
    figures, segment, offset_at = {}, builders.segment(log, start_offset=0), offsets_after(log)

    def cpu_s():
        return {name: sum(each.cpu_times()[:2]) for name, each in processes.items()}

    async def timed(what, work):
        before, started = cpu_s(), time.perf_counter()
        result = await work
        figures[f"{what}_mb_s"] = len(log) / 1e6 / (time.perf_counter() - started)
        for name, after in cpu_s().items():
            figures[f"{what}_{name}_cpu_s_per_gib"] = (after - before[name]) * GIB / len(log)
        return result

    await timed("library_upload", asyncio.to_thread(_with_file, file, "rb", upload))
    copied = await timed("copy", client.copy_log_segment_data(segment.metadata, segment.data))
    metadata = replace(segment.metadata, custom_metadata=copied.custom_metadata)
    await timed("library_download", asyncio.to_thread(_with_file, os.devnull, "wb", download))
    await timed("read_cold", read_segment(client, metadata, offset_at))
    await client.delete_log_segment_data(metadata)
    return figures


def _with_file(path, mode, transfer):
    with open(path, mode) as file:
        transfer(file)


@asynccontextmanager
async def _storage(emulator, folder):
    port = hold_port()
    address = f"{LOOPBACK}:{port.number}"
    spec = ProcessSpec(
        name="storage",
        argv=(sys.executable, "-m", "aquifer_storage"),
        env={
            "AQUIFER_STORAGE_GRPC__LISTEN": address,
            "AQUIFER_STORAGE_METADATA__ENDPOINTS": "none",
            **emulator.storage_environment(),
        },
        cwd=folder,
        readiness=lambda: grpc_serving(address),
        depends_on=("emulator",),
        ports=(port,),
    )
    async with Supervisor([emulator.spec(), spec], data_dir=folder) as supervisor:
        processes = {each.name: psutil.Process(each.pid) for each in supervisor.status()}
        client = GrpcRemoteStorageManager()
        await client.configure({"endpoints": address})
        try:
            yield client, {"caller": psutil.Process(), **processes}
        finally:
            await client.close()


PARTS = {
    "azure": partial(_measure, "azure", Azurite, _azure_library),
    "gcs": partial(_measure, "gcs", FakeGcsServer, _gcs_library),
}
