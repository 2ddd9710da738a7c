"""Converts replacements to and from protobuf.

In a replacement, a rewritten segment (`output`) takes the place of the segments it was made from.
"""

from aquifer.metadata.v1 import segment_replacement_service_pb2 as pb
from aquifer_core.capabilities.segment_replacement import Replacement

from aquifer_rpc.convert.field import required
from aquifer_rpc.convert.partition import uuid_from_pb
from aquifer_rpc.convert.segment import segment_metadata_from_pb, segment_metadata_to_pb


def replacement_to_pb(replacement: Replacement) -> pb.Replacement:
    return pb.Replacement(
        output=segment_metadata_to_pb(replacement.output),
        input_ids=map(str, replacement.input_ids),
        leader_epoch=replacement.leader_epoch,
        compacts=replacement.compacts,
    )


def replacement_from_pb(message: pb.Replacement) -> Replacement:
    output = required(message, "output", message.output, "replacement")
    # `rewrite` is optional for other segments, but the output of a rewrite must have it.
    required(output, "rewrite", output.rewrite, "replacement.output")
    return Replacement(
        output=segment_metadata_from_pb(output, "replacement.output"),
        input_ids=[
            uuid_from_pb(input_id, "replacement.input_ids") for input_id in message.input_ids
        ],
        leader_epoch=message.leader_epoch,
        compacts=message.compacts,
    )
