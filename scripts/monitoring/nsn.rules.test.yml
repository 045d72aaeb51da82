# Tests of the alerts, for `promtool test rules`. One sample a minute.
#
# `stale _` is a restart: the node is away for two minutes, and its counters begin at 0 again. Each alert has
# to fire without a gap until its cause ends, and no other alert may fire. The expected number is that of the
# minutes for which an alert was firing.
rule_files: [nsn.rules.yml]
evaluation_interval: 1m

tests:
  - name: healthy validator and relay, restarted after an hour
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x59 0x1 1x240" }
      - { series: 'nsn_service_up{service="relay", instance="a"}', values: "1x59 stale _ 0 1x240" }
      - { series: 'substrate_process_start_time_seconds{job="nsn", instance="a"}', values: "1x59 stale _ 3700x240" }
      - { series: 'nsn_problem{kind="no_shard_address", instance="a"}', values: "1 1 0x57 stale _ 0x240" }
      # A small machine with the kernel's defaults, whose cache has taken all of the disk but 1 GiB.
      - { series: 'nsn_problem{kind="socket_buffer", instance="a"}', values: "1x59 stale _ 1x240" }
      - { series: 'nsn_problem{kind="bbr_missing", instance="a"}', values: "1x59 stale _ 1x240" }
      - { series: 'nsn_problem{kind="memory_limit", instance="a"}', values: "1x59 stale _ 1x240" }
      - { series: 'nsn_disk_free_bytes{instance="a"}', values: "1e9x59 stale _ 1e9x240" }
      - { series: 'nsn_disk_size_bytes{instance="a"}', values: "20e9x59 stale _ 20e9x240" }
      - { series: 'nsn_p2p_connected_peers{instance="a"}', values: "0 5x58 stale _ 0 0 5x240" }
      - { series: 'substrate_block_height{job="nsn", status="best", instance="a"}', values: "0+20x59 stale _ 1240+20x240" }
      - { series: 'substrate_proposer_block_constructed_count{job="nsn", instance="a"}', values: "0+5x59 stale _ 0+5x240" }
      - { series: 'nsn_chain_validators{instance="a"}', values: "4x59 stale _ 4x240" }
      - { series: 'nsn_validator_active{instance="a"}', values: "1x59 stale _ 1x240" }
      - { series: 'nsn_relay_disk_read_failures_total{place="cache", instance="a"}', values: "0x59 stale _ 0x240" }
      - { series: 'nsn_relay_disk_write_failures_total{place="cache", instance="a"}', values: "0x59 stale _ 0x240" }
      - { series: 'nsn_relay_corrupt_blobs_total{place="cache", instance="a"}', values: "0x59 stale _ 0x240" }
      - { series: 'nsn_relay_cache_hits_total{instance="a"}', values: "0+600x59 stale _ 0+600x240" }
      - { series: 'nsn_relay_cache_misses_total{instance="a"}', values: "0+100x59 stale _ 0+100x240" }
      - { series: 'nsn_relay_refusals_total{reason="new_viewer", instance="a"}', values: "0+1x59 stale _ 0+1x240" }
      - { series: 'nsn_relay_first_byte_seconds_bucket{le="1.024", instance="a"}', values: "0+99x59 stale _ 0+99x240" }
      - { series: 'nsn_relay_first_byte_seconds_bucket{le="+Inf", instance="a"}', values: "0+100x59 stale _ 0+100x240" }
    promql_expr_test:
      - expr: round(instance:nsn_cache_hits:ratio_rate1h, 0.001)
        eval_time: 5h
        exp_samples: [{ labels: '{instance="a"}', value: 0.857 }]
      - expr: count_over_time(ALERTS{alertstate="firing"}[5h])
        eval_time: 5h

  - name: node that stops for good, and one whose service fails
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x9 0x20" }
      - { series: 'up{job="nsn", instance="b"}', values: "1x30" }
      - { series: 'nsn_service_up{service="relay", instance="b"}', values: "1x9 0x20" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="NsnNodeDown", instance="a"}', value: 8 }
          - { labels: '{alertname="NsnServiceDown", instance="b"}', value: 7 }

  - name: node that is away for one minute in four
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x2 0 1x2 0 1x2 0 1x2 0 1x2 0 1x100" }
      - series: 'substrate_process_start_time_seconds{job="nsn", instance="a"}'
        values: "0x2 stale 240x2 stale 480x2 stale 720x2 stale 960x2 stale 1200x100"
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="NsnCrashLoop", instance="a"}', value: 51 }]

  - name: job with another name
    interval: 1m
    external_labels: { prometheus: relay-1 }
    input_series: [{ series: 'up{job="node", instance="a"}', values: "1x10" }]
    alert_rule_test:
      - alertname: NsnNoNodes
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: nsn, severity: critical }
            exp_annotations:
              summary: The Prometheus on relay-1 reads no node
              description: Its configuration needs a job with the name nsn.
              runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnnonodes

  - name: disks that are full in a day, in a day with much free, and in a month
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x120" }
      - { series: 'nsn_disk_free_bytes{instance="a"}', values: "1440-1x59 stale _ 1378-1x60" }
      - { series: 'nsn_disk_size_bytes{instance="a"}', values: "10000x59 stale _ 10000x60" }
      - { series: 'nsn_disk_free_bytes{instance="b"}', values: "7200-5x120" }
      - { series: 'nsn_disk_size_bytes{instance="b"}', values: "10000x120" }
      - { series: 'nsn_disk_free_bytes{instance="c"}', values: "1440-0.03x120" }
      - { series: 'nsn_disk_size_bytes{instance="c"}', values: "10000x120" }
      # A cache on a disk of its own is meant to fill it.
      - { series: 'nsn_disk_free_bytes{folder="relay", instance="d"}', values: "1440-1x120" }
      - { series: 'nsn_disk_size_bytes{folder="relay", instance="d"}', values: "10000x120" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="NsnDiskFillsUp", instance="a"}', value: 60 }]

  - name: problems that the node reports
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x90" }
      - { series: 'nsn_problem{kind="finality_stalled", instance="a"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="no_block_production", instance="b"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="session_keys_missing", instance="c"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="clock_wrong", instance="d"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="content_damaged", instance="e"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="disk_full", instance="f"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="relay_not_listed", instance="g"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="certificate", instance="h"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="disk_low", instance="i"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="certificate_expires", instance="k"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="certificate_expired", instance="l"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_http_certificate_expiry_timestamp_seconds{instance="k"}', values: "1209600x29 stale _ _ 1209600x17 9e6x40" }
      - { series: 'nsn_http_certificate_expiry_timestamp_seconds{instance="a"}', values: "0x90" }
      - { series: 'nsn_problem{kind="storage_node_dropped", instance="m"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="responses_broken", instance="n"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      - { series: 'nsn_problem{kind="source_slow", instance="o"}', values: "0x9 1x20 stale _ _ 1x17 0x40" }
      # A problem that ends by itself.
      - { series: 'nsn_problem{kind="finality_stalled", instance="j"}', values: "0x9 1 0x60" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="NsnFinalityStalled", instance="a"}', value: 41 }
          - { labels: '{alertname="NsnNoNewBlocks", instance="b"}', value: 41 }
          - { labels: '{alertname="NsnValidatorKeys", instance="c"}', value: 41 }
          - { labels: '{alertname="NsnClockWrong", instance="d"}', value: 41 }
          - { labels: '{alertname="NsnContentDamaged", instance="e"}', value: 30 }
          - { labels: '{alertname="NsnDiskFailing", instance="f"}', value: 41 }
          - { labels: '{alertname="NsnRelayNotListed", instance="g"}', value: 30 }
          - { labels: '{alertname="NsnPoorDelivery", instance="n"}', value: 35 }
          - { labels: '{alertname="NsnPoorDelivery", instance="o"}', value: 35 }
          - { labels: '{alertname="NsnProblem", instance="h"}', value: 30 }
          - { labels: '{alertname="NsnDiskLow", instance="i"}', value: 41 }
          - { labels: '{alertname="NsnCertificateExpires", instance="k"}', value: 30 }
          - { labels: '{alertname="NsnRemoved", instance="m"}', value: 41 }
          - { labels: '{alertname="NsnCertificateExpired", instance="l"}', value: 41 }

  - name: validators of four, one of which stops making blocks, and one that is not active yet
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x120" }
      - { series: 'substrate_block_height{job="nsn", status="best", instance="a"}', values: "0+20x60 1200+15x20 stale _ 1530+15x40" }
      - { series: 'substrate_proposer_block_constructed_count{job="nsn", instance="a"}', values: "0+5x60 300x20 stale _ 0x40" }
      - { series: 'nsn_chain_validators{instance="a"}', values: "4x80 stale _ _ 4x40" }
      - { series: 'nsn_validator_active{instance="a"}', values: "1x80 stale _ _ 1x40" }
      - { series: 'substrate_block_height{job="nsn", status="best", instance="b"}', values: "0+20x120" }
      - { series: 'substrate_proposer_block_constructed_count{job="nsn", instance="b"}', values: "0x120" }
      - { series: 'nsn_chain_validators{instance="b"}', values: "4x120" }
      - { series: 'nsn_validator_active{instance="b"}', values: "0x120" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="NsnBlocksMissed", instance="a"}', value: 46 }]

  - name: disk errors, no peers, traffic, viewers turned away, and a slow start
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x50" }
      - { series: 'nsn_relay_disk_read_failures_total{place="cache", instance="a"}', values: "0x9 1x40" }
      - { series: 'nsn_relay_disk_write_failures_total{place="cache", instance="a"}', values: "0x50" }
      - { series: 'nsn_relay_corrupt_blobs_total{place="cache", instance="b"}', values: "0x9 1x40" }
      - { series: 'nsn_relay_corrupt_blobs_total{place="upstream", instance="c"}', values: "0x9 1x40" }
      - { series: 'nsn_p2p_connected_peers{instance="d"}', values: "5x9 0x20 5x20" }
      - { series: 'nsn_relay_month_sent_bytes{instance="a"}', values: "800+10x30 0x20" }
      - { series: 'nsn_relay_month_limit_bytes{instance="a"}', values: "1000x50" }
      - { series: 'nsn_relay_month_sent_bytes{instance="b"}', values: "800+10x50" }
      - { series: 'nsn_relay_month_limit_bytes{instance="b"}', values: "0x50" }
      - { series: 'nsn_relay_refusals_total{reason="new_viewer", instance="e"}', values: "0x9 0+60x40" }
      - { series: 'nsn_relay_refusals_total{reason="not_found", instance="f"}', values: "0x9 0+60x40" }
      - { series: 'nsn_relay_first_byte_seconds_bucket{le="1.024", instance="g"}', values: "0+90x50" }
      - { series: 'nsn_relay_first_byte_seconds_bucket{le="2.048", instance="g"}', values: "0+100x50" }
      - { series: 'nsn_relay_first_byte_seconds_bucket{le="+Inf", instance="g"}', values: "0+100x50" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="NsnDiskFailing", instance="a"}', value: 11 }
          - { labels: '{alertname="NsnDiskFailing", instance="b"}', value: 11 }
          - { labels: '{alertname="NsnNoPeers", instance="d"}', value: 15 }
          - { labels: '{alertname="NsnTrafficCap", instance="a"}', value: 15 }
          - { labels: '{alertname="NsnViewersRefused", instance="e"}', value: 30 }
          - { labels: '{alertname="NsnSlowStart", instance="g"}', value: 40 }

  - name: a cache that loses its disk after two days, and one that had a quiet night
    interval: 5m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x620" }
      - { series: 'nsn_relay_cache_hits_total{instance="a"}', values: "0+2700x576 stale 0+1500x36" }
      - { series: 'nsn_relay_cache_misses_total{instance="a"}', values: "0+300x576 stale 0+1500x36" }
      - { series: 'nsn_relay_cache_hits_total{instance="b"}', values: "0+2700x400 1080000x140 1080000+2700x72" }
      - { series: 'nsn_relay_cache_misses_total{instance="b"}', values: "0+300x400 120000x140 120000+300x72" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[3d]))
        eval_time: 51h
        exp_samples: [{ labels: '{alertname="NsnHitRatioFalls", instance="a"}', value: 106 }]

  - name: rent ends and copies stay unknown, beside films that were never delivered
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x730" }
      - { series: 'nsn_network_contents{state="undelivered", instance="a"}', values: "9x730" }
      - { series: 'nsn_network_contents_ending{instance="a"}', values: "0x699 2x30" }
      - { series: 'nsn_network_copies_unknown{instance="a"}', values: "1x730" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[13h]))
        eval_time: 730m
        exp_samples:
          - { labels: '{alertname="NsnCopiesUnknown"}', value: 11 }
          - { labels: '{alertname="NsnRentEnding"}', value: 21 }

  - name: a storage node restarts, and later is lost, which two nodes see
    interval: 1m
    input_series:
      - { series: 'up{job="nsn", instance="a"}', values: "1x50" }
      - { series: 'nsn_network_contents_lacking_copies{instance="a"}', values: "1x2 0x16 1x30" }
      - { series: 'nsn_network_contents_lacking_copies{instance="b"}', values: "1x2 0x16 1x30" }
      - { series: 'nsn_problem{kind="copies_missing", instance="a"}', values: "1x2 0x16 1x30" }
      - { series: 'nsn_problem{kind="score_fallen", instance="a"}', values: "0x29 1x20" }
    promql_expr_test:
      - expr: sum by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="NsnCopiesMissing"}', value: 21 }
          - { labels: '{alertname="NsnScoreFallen", instance="a"}', value: 17 }
