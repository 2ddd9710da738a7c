package io.aquifer.kafka.telemetry;

import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.common.AttributesBuilder;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;

/** What an operation is about: Kafka's text for it, and the span attributes by which the services' traces of the same records are found. */
public record Subject(String text, Attributes attributes) {
    /** A partition. */
    public static Subject of(TopicIdPartition partition) {
        return new Subject(partition.toString(), named(partition).build());
    }

    /** A segment whose offsets are not at hand. */
    public static Subject of(RemoteLogSegmentId id) {
        return new Subject(id.toString(), named(id).build());
    }

    /** A segment with its offsets. */
    public static Subject of(RemoteLogSegmentMetadata segment) {
        return new Subject(segment.remoteLogSegmentId().toString(), named(segment.remoteLogSegmentId())
                .put("aquifer.start_offset", segment.startOffset())
                .put("aquifer.end_offset", segment.endOffset())
                .build());
    }

    @Override
    public String toString() {
        return text;
    }

    private static AttributesBuilder named(RemoteLogSegmentId id) {
        return named(id.topicIdPartition()).put("aquifer.segment_id", id.id().toString());
    }

    private static AttributesBuilder named(TopicIdPartition partition) {
        return Attributes.builder()
                .put("aquifer.topic", partition.topic())
                .put("aquifer.topic_id", partition.topicId().toString())
                .put("aquifer.partition", (long) partition.partition());
    }
}
