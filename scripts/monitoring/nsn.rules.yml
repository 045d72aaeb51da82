# Alerts for NSN nodes. Each has a paragraph in docs/monitoring.md, which says what to do.
#
# `nsn_problem` is missing for a minute or two after a restart, until the node has checked itself again.
# `max_over_time` bridges this, so that a restart neither ends an alert nor delays it.
groups:
  - name: nsn
    rules:
      - alert: NsnNodeDown
        expr: up{job="nsn"} == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start the node; if it runs, its port for metrics cannot be reached.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnnodedown

      - alert: NsnNoNodes
        expr: absent(up{job="nsn"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The Prometheus on {{ $externalLabels.prometheus }} reads no node"
          description: Its configuration needs a job with the name nsn.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnnonodes

      # A node that is back within three minutes each time never raises NsnNodeDown.
      - alert: NsnCrashLoop
        expr: changes(substrate_process_start_time_seconds{job="nsn"}[1h]) > 3
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times within an hour"
          description: The journal shows why it ended.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncrashloop

      - alert: NsnServiceDown
        expr: avg_over_time(nsn_service_up[5m]) < 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the service {{ $labels.service }} fails again and again"
          description: The node's log shows the error; the service starts again by itself.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnservicedown

      # ---- chain and validator

      - alert: NsnFinalityStalled
        expr: max_over_time(nsn_problem{kind="finality_stalled"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: no block is finalised"
          description: A third of the validators or more do not vote. Start those that are missing.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnfinalitystalled

      - alert: NsnNoNewBlocks
        expr: max_over_time(nsn_problem{kind="no_block_production"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} gets no new blocks"
          description: The node has no peer, or the validators do not run.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnnonewblocks

      - alert: NsnValidatorKeys
        expr: max_over_time(nsn_problem{kind=~"session_keys_missing|session_keys_used_twice"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: this validator's session keys are missing, or another node uses them"
          description: If another node uses them, stop one of the two at once. Otherwise restore the keys.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnvalidatorkeys

      # Validators take turns. Less than half of this one's share of the chain's new blocks is its own.
      - alert: NsnBlocksMissed
        expr: |
          increase(substrate_proposer_block_constructed_count{job="nsn"}[15m])
            < on (instance) 0.5 * clamp_max(delta(substrate_block_height{job="nsn", status="best"}[15m]), 300)
            / on (instance) (max_over_time(nsn_chain_validators[15m]) and min_over_time(nsn_validator_active[15m]) == 1)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: this validator misses its blocks"
          description: The machine is overloaded, or its clock or its connection to other validators is bad.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnblocksmissed

      - alert: NsnClockWrong
        expr: max_over_time(nsn_problem{kind="clock_wrong"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the clock is wrong"
          description: Synchronise it with `timedatectl set-ntp true`.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnclockwrong

      - alert: NsnRemoved
        expr: max_over_time(nsn_problem{kind=~"validator_removed|storage_node_dropped"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not on the chain's list of validators, or is paused as a storage node"
          description: Run `nsn-node doctor` on the node; it names the way back.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnremoved

      # A level alone would fire for ever: a cache that is larger than its disk leaves 1 GiB free on purpose.
      - alert: NsnDiskFillsUp
        expr: |
          max_over_time(nsn_disk_free_bytes[3m]) / max_over_time(nsn_disk_size_bytes[3m]) < 0.2
            and predict_linear(nsn_disk_free_bytes{folder!="relay"}[6h], 3 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the disk of the folder {{ $labels.folder }} has {{ $value | humanizePercentage }} free, and will be full within three days"
          description: Free some space, or enlarge the disk.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsndiskfillsup

      - alert: NsnDiskLow
        expr: max_over_time(nsn_problem{kind="disk_low"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the disk of the chain's database is nearly full"
          description: Free some space. The node ends before the disk is full.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsndisklow

      # ---- video

      - alert: NsnContentDamaged
        expr: max_over_time(nsn_problem{kind="content_damaged"}[3m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a published film is damaged, and no other node has the missing part"
          description: Publish the same file again, and check the disk.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncontentdamaged

      - alert: NsnDiskFailing
        expr: |
          max by (instance) (max_over_time(nsn_problem{kind=~"disk_full|disk_failed|origin_unwritable|storage_full"}[3m])) == 1
            or sum by (instance) (
              increase(nsn_relay_disk_read_failures_total[15m]) + increase(nsn_relay_disk_write_failures_total[15m])
            ) > 0
            or sum by (instance) (increase(nsn_relay_corrupt_blobs_total{place!="upstream"}[15m])) > 0
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the disk of the films is full, fails, or returns damaged data"
          description: Free some space. If there is enough, replace the disk.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsndiskfailing

      # The node reports this 14 days before the end, or with a quarter of the certificate's life left if that is less.
      - alert: NsnCertificateExpires
        expr: |
          max_over_time(nsn_http_certificate_expiry_timestamp_seconds[3m]) - time()
            and on (instance) max_over_time(nsn_problem{kind="certificate_expires"}[3m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the certificate for HTTPS expires in {{ $value | humanizeDuration }}"
          description: It should have been renewed. `nsn-node doctor` says why there is no new one.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncertificateexpires

      - alert: NsnCertificateExpired
        expr: max_over_time(nsn_problem{kind="certificate_expired"}[3m]) == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the certificate for HTTPS has expired"
          description: Browsers refuse it. Renew it; the node takes the new one by itself.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncertificateexpired

      - alert: NsnRelayNotListed
        expr: max_over_time(nsn_problem{kind="relay_not_listed"}[3m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: viewers do not find this relay by its region"
          description: Bind the node's key to an account; if it is bound, the account's reputation is too low.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnrelaynotlisted

      - alert: NsnNoPeers
        expr: max_over_time(nsn_p2p_connected_peers[3m]) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no peer in the video network"
          description: Check the firewall for port 9000, UDP and TCP.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnnopeers

      - record: instance:nsn_cache_hits:ratio_rate1h
        expr: |
          sum by (instance) (rate(nsn_relay_cache_hits_total[1h]))
            / (sum by (instance) (rate(nsn_relay_cache_hits_total[1h]) + rate(nsn_relay_cache_misses_total[1h])) > 0.1)

      - alert: NsnHitRatioFalls
        expr: |
          instance:nsn_cache_hits:ratio_rate1h
            < 0.7 * avg_over_time(instance:nsn_cache_hits:ratio_rate1h[1d] offset 2h)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanizePercentage }} of requests are answered from the cache"
          description: A day ago it was a third more or better. The cache has shrunk, or viewers want other films.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnhitratiofalls

      - alert: NsnTrafficCap
        expr: nsn_relay_month_sent_bytes > 0.9 * (nsn_relay_month_limit_bytes > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used 90 % of its traffic of this month"
          description: At 100 % it serves nothing until the next month. Raise the limit, or start another relay.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsntrafficcap

      - alert: NsnViewersRefused
        expr: sum by (instance) (rate(nsn_relay_refusals_total{reason=~"new_viewer|connections"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns viewers away"
          description: Raise its limits if the machine can do more, or start another relay.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnviewersrefused

      - alert: NsnSlowStart
        expr: |
          histogram_quantile(0.95, sum by (instance, le) (rate(nsn_relay_first_byte_seconds_bucket[10m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: viewers wait {{ $value | humanizeDuration }} for the first byte"
          description: The relay's dashboard shows whether the disk, the processor, a limit or the sources are slow.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnslowstart

      - alert: NsnPoorDelivery
        expr: max_over_time(nsn_problem{kind=~"responses_broken|source_slow"}[3m]) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: films stall or break off ({{ $labels.kind }})"
          description: Run `nsn-node relay status` on the node; it lists the rate of each source.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnpoordelivery

      # All nodes see the same, so there is one alert. Restarts of a storage node take less than this.
      - alert: NsnCopiesMissing
        expr: max(max_over_time(nsn_network_contents_lacking_copies[3m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Films with fewer copies than are paid for: {{ $value }}"
          description: Run `nsn-node network status`, and start the storage nodes that are down.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncopiesmissing

      - alert: NsnCopiesUnknown
        expr: min(min_over_time(nsn_network_copies_unknown[3m])) == 1
        for: 12h
        labels: { severity: warning }
        annotations:
          summary: No node knows whether films lack copies
          description: Run `nsn-node doctor` on the storage nodes; one of them does not answer.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsncopiesunknown

      - alert: NsnRentEnding
        expr: max(max_over_time(nsn_network_contents_ending[3m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Films whose rent ends within eight weeks: {{ $value }}"
          description: Run `nsn-node network status`; it prints the command that renews them.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnrentending

      - alert: NsnScoreFallen
        expr: max_over_time(nsn_problem{kind="score_fallen"}[3m]) == 1
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a score of its account has fallen"
          description: Run `nsn-node doctor` on the node; it names the reason.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnscorefallen

      # Any other problem that the node reports. `socket_buffer`, `bbr_missing` and `memory_limit` are left out:
      # they only cost speed, and last for ever on small machines and in containers.
      - alert: NsnProblem
        expr: |
          max_over_time(nsn_problem{kind!~"finality_stalled|no_block_production|session_keys_.*|clock_wrong|content_damaged|disk_low|disk_full|origin_unwritable|storage_full|relay_not_listed|certificate_expire.|validator_removed|storage_node_dropped|socket_buffer|bbr_missing|memory_limit|traffic_cap|responses_broken|source_slow|copies_missing|score_fallen|.*_failed"}[3m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports the problem {{ $labels.kind }}"
          description: Run `nsn-node doctor` on the node; it names the cure.
          runbook_url: file:///usr/share/doc/nsn-node/docs/monitoring.md#nsnproblem
