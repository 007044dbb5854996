# Alert rules for Prometheus. They expect the relay's nodes in the scrape job `esker`. `esker doctor` explains each alert.
groups:
  - name: esker
    rules:
      - alert: EskerDown
        expr: up{job="esker"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The relay at {{ $labels.instance }} does not answer.
      - alert: EskerProblem
        expr: esker_health == 2
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The relay at {{ $labels.instance }} has a problem with {{ $labels.check }}.
      - alert: EskerWarning
        expr: esker_health == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The relay at {{ $labels.instance }} warns about {{ $labels.check }}.
      - alert: EskerDiskFillsUp
        expr: predict_linear(esker_free_bytes[6h], 2 * 86400) < 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: At this rate, the disk of {{ $labels.instance }} is full within two days.
      - alert: EskerEventsFail
        expr: increase(esker_events_failed_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The relay at {{ $labels.instance }} keeps failing to store events.
  # These need the metrics of `esker worker` or `esker dashboard`. Each of them reports the same values.
  - name: esker-jobs
    rules:
      - alert: EskerConsumerBehind
        expr: max by (job, stream, consumer) (esker_consumer_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The consumer {{ $labels.consumer }} of {{ $labels.stream }} is more than five minutes behind.
      - alert: EskerSerialKeyBlocked
        expr: max by (job, queue) (esker_queue_blocked_keys) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Dead jobs of {{ $labels.queue }} block their serial keys. Redrive or delete them.
