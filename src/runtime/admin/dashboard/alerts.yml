# Prometheus alert rules for zoo-server, from `zoo-server dashboard alerts`.
# Save them as a file, and list that file under `rule_files` in prometheus.yml.
#
# Servers with the same `job` and `namespace` labels count as one ensemble. The `namespace` label may be absent.
# The limits are starting points. Adjust them to your disks and clients.
groups:
  - name: zoo-server-availability
    rules:
      - alert: ZooNoLeader
        expr: max by (job, namespace) (zoo_voters) unless on (job, namespace) leader_uptime
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The ensemble {{ $labels.job }} has no leader."
          description: >-
            No client can write. A majority of the {{ $value }} voters must run and reach each other. Start the servers
            that are down, and check the network between the quorum and election ports.

      - alert: ZooVoterMissing
        expr: max by (job, namespace) (quorum_size - synced_followers - 1 and on (job, namespace) zoo_voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The ensemble {{ $labels.job }} lacks {{ $value }} of its voters."
          description: >-
            The ensemble works, but it tolerates fewer failures. Do not restart other members now. Run
            `zoo-server status` with all addresses to find the missing member, and read that member's log.

      - alert: ZooServerDown
        # The second part limits the rule to targets that have been a zoo-server.
        expr: up == 0 and on (job, instance) last_over_time(zoo_build_info[1d])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} does not answer scrapes."
          description: >-
            The process has stopped, hangs or is unreachable. If it has stopped, the end of its log gives the reason.

      - alert: ZooServerNotServing
        expr: zoo_role{role=~"starting|looking|read-only"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} remains in the state {{ $labels.role }}."
          description: >-
            It accepts no writes. A starting server is loading its data. In the other states, it cannot reach a leader
            or is still synchronizing with one. `zoo-server status` on its admin port gives the reason and the remedy.

      - alert: ZooMemberDiverged
        expr: zoo_trust_state{state="diverged"} == 1
        labels:
          severity: critical
        annotations:
          summary: "The member {{ $labels.instance }} has diverged from its ensemble."
          description: >-
            It has committed writes that the leader lacks, so it neither serves nor votes. Decide which data is right.
            If the ensemble's is, stop the member and run `zoo-server discard`. See "Resolve a diverged member" in the
            operating guide.

      - alert: ZooFrequentElections
        expr: max by (job, namespace) (changes(zoo_epoch[30m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The ensemble {{ $labels.job }} changed its leader {{ $value }} times in 30 minutes."
          description: >-
            Each election disconnects all clients. Look for disk stalls, packet loss and lack of CPU time. The log target
            `ensemble` gives the reason for each election.

      - alert: ZooFrequentRestarts
        expr: (changes(process_start_time_seconds[30m]) and on (job, instance) zoo_build_info) > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          description: >-
            Look for disk failures in the server's log, and for the out-of-memory killer in the kernel's log.

      - alert: ZooDigestMismatch
        expr: (digest_mismatches_count and on (job, instance) zoo_build_info) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The data of {{ $labels.instance }} has differed from the leader's."
          description: >-
            Its clients may have read wrong data. The member replaces its tree with a snapshot. Compare the members
            with the command `hash`, and keep the files `*.replaced` for a bug report. A restart clears this alert.

  - name: zoo-server-performance
    rules:
      - alert: ZooFollowerLagging
        expr: zoo_learner_lag_transactions > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Server {{ $labels.learner }} of {{ $labels.job }} lags {{ $value }} transactions behind the leader."
          description: >-
            Its clients wait longer, and the leader drops it if it exceeds syncLimit. Check its disk, CPU and network.

      - alert: ZooDiskStalls
        expr: increase(zoo_slow_syncs_total[10m]) > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} stalls repeatedly."
          description: >-
            Log operations took longer than fsync.warningthresholdms. Stalls delay writes and can cause elections. Look
            for other users of the disk and for I/O limits, or move dataLogDir to a disk of its own.

      - alert: ZooDataFilesLost
        expr: increase(zoo_lost_data_files_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Another program removes or changes the data files of {{ $labels.instance }}."
          description: >-
            The running server restores them, but a stopped server would lose data. The log names the files. Replace
            cleanup jobs with autopurge or "zoo-server purge".

      - alert: ZooSlowRequests
        # Prometheus stores either the native or the classic form of a histogram, so the rule asks for both.
        expr: >-
          (histogram_quantile(0.99, sum by (job, namespace, instance) (rate(zoo_request_duration_seconds[5m]))) or
          histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(zoo_request_duration_seconds_bucket[5m]))))
          > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of the requests to {{ $labels.instance }} take more than {{ $value | humanizeDuration }}."
          description: >-
            The dashboard's panel "p99 by stage" shows whether the time goes to the disk, the quorum or a queue.

  - name: zoo-server-capacity
    rules:
      - alert: ZooDiskSpaceLow
        expr: min without (directory) (zoo_disk_available_bytes / zoo_disk_size_bytes) < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanizePercentage }} free."
          description: >-
            A server with a full disk rejects writes. Lower autopurge.snapRetainCount, or enlarge the disk.
            Do not delete log files by hand.

      - alert: ZooMemoryHigh
        expr: process_resident_memory_bytes / zoo_memory_limit_bytes > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory limit."
          description: >-
            The whole tree must fit in memory. Check znode_count, approximate_data_size and watch_count for a leak in a
            client, or raise the limit.

      - alert: ZooFileDescriptorsHigh
        expr: (process_open_fds / process_max_fds and on (job, instance) zoo_build_info) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: >-
            Near the limit, the server rejects new clients. Find the owners of the connections with the command `cons`,
            or raise the limit (LimitNOFILE in systemd).

      - alert: ZooConnectionsRejected
        expr: (rate(connection_rejected[5m]) and on (job, instance) zoo_build_info) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} rejects connections."
          description: >-
            Clients exceed maxClientCnxns, maxCnxns or the limit on file descriptors. Find the addresses with the most
            connections with the command `cons`.

      - alert: ZooAuditRecordsDropped
        expr: increase(zoo_audit_dropped_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The audit log of {{ $labels.instance }} is incomplete."
          description: >-
            The server drops records when their output is blocked or too slow, so that clients do not wait. Check the
            disk of the audit file, or the program that reads the standard output.
