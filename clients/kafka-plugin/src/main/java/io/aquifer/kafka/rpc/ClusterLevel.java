package io.aquifer.kafka.rpc;

/** The highest cluster level that this jar supports. The levels are those of {@code aquifer_core.upgrade.level}. */
public final class ClusterLevel {
    public static final int LATEST = 2;
    static final String USER_AGENT = "aquifer-level/" + LATEST;

    private ClusterLevel() {
    }
}
