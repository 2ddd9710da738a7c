"""Kafka's on-disk formats as pure functions over buffers."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "batch_layout": "aquifer_core.formats.batches.batch_layout",
        "checkpoint": "aquifer_core.formats.log_dir.checkpoint",
        "checksum": "aquifer_core.formats.batches.checksum",
        "control_records": "aquifer_core.formats.batches.control_records",
        "entry_index": "aquifer_core.formats.indexes.entry_index",
        "leader_epoch_checkpoint": "aquifer_core.formats.log_dir.leader_epoch_checkpoint",
        "meta_properties": "aquifer_core.formats.log_dir.meta_properties",
        "offset_checkpoint": "aquifer_core.formats.log_dir.offset_checkpoint",
        "offset_index": "aquifer_core.formats.indexes.offset_index",
        "partition_metadata": "aquifer_core.formats.log_dir.partition_metadata",
        "producer_snapshot": "aquifer_core.formats.log_dir.producer_snapshot",
        "properties": "aquifer_core.formats.log_dir.properties",
        "record_batch": "aquifer_core.formats.batches.record_batch",
        "record_compression": "aquifer_core.formats.batches.record_compression",
        "record_decompression": "aquifer_core.formats.batches.record_decompression",
        "record_scan": "aquifer_core.formats.batches.record_scan",
        "records": "aquifer_core.formats.batches.records",
        "remote_data_id": "aquifer_core.formats.indexes.remote_data_id",
        "remote_log_index": "aquifer_core.formats.indexes.remote_log_index",
        "segment_files": "aquifer_core.formats.log_dir.segment_files",
        "snappy_framing": "aquifer_core.formats.batches.snappy_framing",
        "time_index": "aquifer_core.formats.indexes.time_index",
        "transaction_index": "aquifer_core.formats.indexes.transaction_index",
        "varint": "aquifer_core.formats.batches.varint",
    },
)
