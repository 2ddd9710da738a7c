"""The peer of the plugin: Aiven's tiered storage for Apache Kafka with its S3 back end, on a cluster of its own.

The benchmark needs a folder with the ready jars of release 1.0.0 (core, S3 and their dependencies):

    AQUIFER_BENCH_PEER=FOLDER python -m bench kafka
"""

import os
from dataclasses import replace
from pathlib import Path
from typing import Final

from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import KafkaUnavailableError
from aquifer_standalone.readiness import S3Target

_JARS_VARIABLE: Final = "AQUIFER_BENCH_PEER"
_BUCKET: Final = "peer"
_MIB: Final = 1024 * 1024


def peer_jars() -> Path:
    """Return the folder of the peer's jars.

    Raises:
        KafkaUnavailableError: the variable is unset or does not name a folder of jars.
    """
    named = os.environ.get(_JARS_VARIABLE)
    if named and any(Path(named).glob("*.jar")):
        return Path(named).resolve()
    problem = f"={named} is not a folder of jars" if named else " is not set"
    raise KafkaUnavailableError(
        f"{_JARS_VARIABLE}{problem}; set it to a folder with the peer's ready-built jars"
    )


def peer_cluster(settings: KafkaSettings, target: S3Target, root: Path, jars: Path) -> KafkaCluster:
    """A cluster as `settings` say, but with the peer in place of the plugin, and a bucket of its own."""
    client = target.client()
    if not client.bucket_exists(_BUCKET):
        client.make_bucket(_BUCKET)
    chunks = root / "chunks"
    chunks.mkdir(parents=True)
    own = peer_properties(jars, target, chunks)
    properties = {**own, **settings.properties}
    return KafkaCluster(replace(settings, plugin=None, properties=properties), root)


def peer_properties(jars: Path, target: S3Target, chunks: Path) -> dict[str, str]:
    """The settings from its documentation and S3 demo; defaults otherwise.

    Metadata is in Kafka's own topic; neither compression nor encryption, as with the plugin.
    """
    topic_based = (
        "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"
    )
    peer = "io.aiven.kafka.tieredstorage"
    storage = {
        "chunk.size": str(4 * _MIB),
        "fetch.chunk.cache.class": f"{peer}.fetch.cache.DiskChunkCache",
        "fetch.chunk.cache.path": str(chunks),
        "fetch.chunk.cache.size": str(1024 * _MIB),
        "fetch.chunk.cache.prefetch.max.size": str(16 * _MIB),
        "fetch.chunk.cache.retention.ms": "600000",
        "custom.metadata.fields.include": "REMOTE_SIZE",
        "storage.backend.class": f"{peer}.storage.s3.S3Storage",
        "storage.s3.endpoint.url": f"http://{target.endpoint}",
        "storage.s3.bucket.name": _BUCKET,
        "storage.s3.region": target.region,
        "storage.s3.path.style.access.enabled": "true",
        "storage.s3.multipart.upload.part.size": str(25 * _MIB),
        "storage.aws.access.key.id": target.access_key,
        "storage.aws.secret.access.key": target.secret_key,
    }
    return {
        "remote.log.storage.system.enable": "true",
        "remote.log.storage.manager.class.name": f"{peer}.RemoteStorageManager",
        "remote.log.storage.manager.class.path": f"{jars}/*",
        "remote.log.metadata.manager.class.name": topic_based,
        "remote.log.metadata.manager.listener.name": "PLAINTEXT",
        "rlmm.config.remote.log.metadata.topic.replication.factor": "1",
        **{f"rsm.config.{key}": value for key, value in storage.items()},
    }
