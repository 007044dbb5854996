# Tests of the alert rules, for `promtool test rules`.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="esker", instance="a"}', values: 1x9 0x600 }
      - { series: 'esker_health{instance="a", check="writes"}', values: 0x9 2x600 }
      - { series: 'esker_health{instance="a", check="hooks"}', values: 0x9 1x600 }
      - { series: 'esker_free_bytes{instance="a"}', values: 2000-1x600 }
      - { series: 'esker_free_bytes{instance="b"}', values: 9000-1x600 }
      - { series: 'esker_events_failed_total{instance="a"}', values: 0x9 1+1x600 }
      - { series: 'esker_events_failed_total{instance="b"}', values: 0x9 1x600 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 11m, exp_samples: [{ labels: "{}", value: 0 }] }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7h
        exp_samples:
          - { labels: '{alertname="EskerDown", instance="a"}', value: 1 }
          - { labels: '{alertname="EskerProblem", instance="a"}', value: 1 }
          - { labels: '{alertname="EskerWarning", instance="a"}', value: 1 }
          - { labels: '{alertname="EskerDiskFillsUp", instance="a"}', value: 1 }
          - { labels: '{alertname="EskerEventsFail", instance="a"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'esker_consumer_lag_seconds{instance="a", stream="orders", consumer="stuck"}', values: 0+60x20 }
      - { series: 'esker_consumer_lag_seconds{instance="b", stream="orders", consumer="stuck"}', values: 0+60x20 }
      - { series: 'esker_consumer_lag_seconds{instance="a", stream="orders", consumer="busy"}', values: 300x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 10m, exp_samples: [{ labels: "{}", value: 0 }] }
      - expr: count by (alertname, consumer) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="EskerConsumerBehind", consumer="stuck"}', value: 1 }

  - interval: 1m
    input_series:
      - { series: 'esker_queue_blocked_keys{job="esker", queue="blocked"}', values: 1x12 }
      - { series: 'esker_queue_blocked_keys{job="esker", queue="free"}', values: 0x12 }
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="EskerSerialKeyBlocked", queue="blocked"}', value: 1 }
