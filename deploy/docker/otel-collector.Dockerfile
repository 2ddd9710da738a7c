# The collector's own image has no program for a health check.
FROM otel/opentelemetry-collector-contrib:0.139.0 AS collector

FROM busybox:1.37.0
COPY --from=collector /otelcol-contrib /otelcol-contrib
USER 10001
ENTRYPOINT ["/otelcol-contrib", "--config=/etc/otel-collector/config.yaml"]
