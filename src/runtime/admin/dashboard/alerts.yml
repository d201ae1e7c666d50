# Prometheus alert rules for zoo-server, from `zoo-server generate alerts`.
# Save them as a file, and list that file under `rule_files` in prometheus.yml.
#
# Servers with the same `job` and `namespace` labels count as one ensemble. The `namespace` label may be absent.
#
# The first group repeats the servers' own judgment, which the probes, `zoo-server status` and the web console also show.
# The other groups watch trends and events. Their limits are starting points. Adjust them to your disks and clients.
groups:
  # The order matters, because the alerts read what the rules before them have recorded.
  - name: zoo-server-health
    rules:
      # A server that is down reports nothing, so an alert on its metrics would resolve in the middle of the outage.
      # These rules therefore remember. Each one renews its own last value, which survives a day without Prometheus.

      # The level of each target that is a zoo-server. One that does not answer is red for as long as it is listed.
      - record: zoo:server:level
        expr: >-
          zoo_health_level
          or 2 + (up{zoo_state=""} == 0 and on (job, instance) last_over_time(zoo:server:level[1d]))

      # Every ensemble, with its number of voters, or 0 for a standalone server. One that has had no target for three
      # hours counts as removed or renamed, and its alerts end.
      - record: zoo:ensemble:voters
        expr: >-
          max by (job, namespace) (zoo_voters)
          or 0 * group by (job, namespace) (zoo_role{role="standalone"} == 1)
          or (max by (job, namespace) (last_over_time(zoo:ensemble:voters[1d]))
          and on (job, namespace) last_over_time(zoo:server:level[3h]))
          or 0 * group by (job, namespace) (zoo_build_info)

      # Whether there has ever been an ensemble.
      - record: zoo:ensemble:seen
        expr: group(zoo:ensemble:voters or last_over_time(zoo:ensemble:seen[1d]))

      # The last state and the last warnings of each target. They stay while the server is down or starting.
      - record: zoo:server:state
        expr: >-
          (zoo_health_state unless on (job, instance) zoo_role{role="starting"} == 1)
          or (last_over_time(zoo:server:state[1d]) and ignoring (state) zoo:server:level)

      - record: zoo:server:warning
        expr: >-
          (zoo_health_warning unless on (job, instance) zoo_role{role="starting"} == 1)
          or (last_over_time(zoo:server:warning[1d]) and ignoring (warning) zoo:server:level)

      - alert: ZooEnsembleUnavailable
        # All writes pass through the leader. Apache's leaders have `leader_uptime` too, but no level.
        expr: >-
          zoo:ensemble:voters unless on (job, namespace)
          ((leader_uptime or zoo_role{role="standalone"} == 1) unless on (job, instance) zoo_health_level == 2)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Clients of {{ $labels.job }} cannot write."
          description: >-
            No leader or standalone server accepts writes. Run `zoo-server status` with the admin ports of all servers.
            It gives the reason and the remedy.

      - alert: ZooNoLeader
        expr: (zoo:ensemble:voters > 0) unless on (job, namespace) leader_uptime
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The ensemble {{ $labels.job }} has no leader."
          description: >-
            No client can write. A majority of the {{ $value }} voters must run and reach each other. Start the servers
            that are down, and check the network between the quorum and election ports.

      - alert: ZooVoterMissing
        expr: >-
          zoo:ensemble:voters - (max by (job, namespace) (synced_followers + 1) or 0 * zoo:ensemble:voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The ensemble {{ $labels.job }} lacks {{ $value }} of its voters."
          description: >-
            They are not in sync with a leader, so the ensemble tolerates fewer failures. Do not restart other members
            now. Run `zoo-server status` with all addresses to find the missing member, and read that member's log.

      - alert: ZooTargetsVanished
        expr: zoo:ensemble:voters unless on (job, namespace) zoo:server:level
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has lost all servers of {{ $labels.job }}."
          description: >-
            Service discovery no longer lists them, so nothing watches them. Check the pods, their Service and the
            scrape configuration. After three hours, the ensemble counts as removed or renamed, and all its alerts end.

      - alert: ZooNeverScraped
        expr: absent(zoo:ensemble:seen)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus has the alert rules of zoo-server, but knows no such server."
          description: >-
            None of these alerts can fire. Add the servers' admin ports or metrics ports to the scrape configuration.

      - alert: ZooServerDown
        # The second part limits the rule to targets that have been a zoo-server. The series with `zoo_state` is for rules
        # that were written for Apache ZooKeeper.
        expr: up{zoo_state=""} == 0 and on (job, instance) zoo:server:level
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} does not answer scrapes."
          description: >-
            The process has stopped, hangs or is unreachable. If it has stopped, the end of its log gives the reason.

      - alert: ZooServerUnavailable
        # This rule ignores the cause, so it also fires for a server that alternates between several red states.
        expr: zoo:server:level == 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} accepts no writes."
          description: >-
            It is down, is loading its data, has no leader or has a fault. `zoo-server status` on its admin port gives
            the reason and the remedy.

      - alert: ZooDiskHanging
        expr: zoo:server:state{state="disk_hanging"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs."
          description: >-
            A disk operation has not finished, so writes wait. Check the disk and the kernel's log. Read the server's
            log before you stop it, because it may be restoring lost data files.

      - alert: ZooWritesRefused
        expr: zoo:server:state{state=~"disk_full|memory_full"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} refuses writes ({{ $labels.state }})."
          description: >-
            Reads still work. For a full disk, enlarge the volume or remove other programs' files. For full
            memory, delete znodes, or restart the server with a higher limit.

      - alert: ZooMemberDiverged
        expr: zoo:server:state{state="diverged"} == 1
        labels:
          severity: critical
        annotations:
          summary: "The member {{ $labels.instance }} has diverged from its ensemble."
          description: >-
            It has committed writes that the leader lacks, so it neither serves nor votes. Decide which data is right.
            If the ensemble's is, stop the member and run `zoo-server discard`. See "Resolve a diverged member" in the
            guide.

      - alert: ZooDigestMismatch
        expr: zoo:server:warning{warning="tree_differed"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The data of {{ $labels.instance }} has differed from the leader's."
          description: >-
            Its clients may have read wrong data. The member replaces its tree with a snapshot. Compare the members
            with the command `hash`, and keep the files `*.replaced` for a bug report. A restart clears this alert.

      - alert: ZooDataDamaged
        expr: zoo:server:warning{warning="data_damaged"} == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} has damaged data files that it has not repaired."
          description: >-
            Do not restart it, because its memory may have the only whole copy. Its log says what prevents the repair.

      - alert: ZooScrubLate
        expr: zoo:server:warning{warning="scrub_late"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The scrub of {{ $labels.instance }} is overdue."
          description: >-
            Damage to its data files could go unnoticed until a restart needs them. Read the server's log.

      - alert: ZooSequenceHigh
        # All members have the same tree. The path is only as long as everybody may read it.
        expr: max by (job, namespace, path) (zoo_nearly_full_ratio{warning="sequence_high"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The znode {{ $labels.path }} of {{ $labels.job }} has used {{ $value | humanizePercentage }} of its sequence numbers."
          description: >-
            At the end, sequential creates below it fail. Delete the znode and create it again, or move its users to another
            one. `zoo-server top` gives the whole path.

      - alert: ZooListLong
        expr: max by (job, namespace, path) (zoo_nearly_full_ratio{warning="list_long"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The children of {{ $labels.path }} in {{ $labels.job }} take {{ $value | humanizePercentage }} of what clients accept."
          description: >-
            A client that gets a longer list than its jute.maxbuffer loses its connection. Delete children, or raise that
            limit and zoo.clientMaxBuffer. `zoo-server top` gives the whole path.

      - alert: ZooValueLarge
        expr: max by (job, namespace, path) (zoo_nearly_full_ratio{warning="value_large"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The data of {{ $labels.path }} in {{ $labels.job }} takes {{ $value | humanizePercentage }} of jute.maxbuffer."
          description: >-
            A client that writes more loses its connection. Store less in the znode, or raise that limit on all members and
            Java clients. `zoo-server top` gives the whole path.

      - alert: ZooBackupLate
        # All members have the same store.
        expr: max by (job, namespace) (zoo:server:warning{warning="backup_late"}) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            The backup of {{ $labels.job }}
            {{ with printf "zoo_backup_error_info{job=%q,namespace=%q}" $labels.job $labels.namespace | query -}}
            fails: {{ . | first | label "reason" }}{{ else }}is late{{ end }}.
          description: >-
            The loss of all servers could lose writes. `zoo-server status` on the admin port shows the lag and the
            last error. Once the held log exceeds zoo.backup.hold, the archive gets a gap.

      - alert: ZooDiskSpaceLow
        # The sum keeps one alert firing while the disk goes from nearly full to full.
        expr: >-
          sum without (warning, state)
          (zoo:server:warning{warning=~"disk_low|disk_full|inodes_low"} or zoo:server:state{state="disk_full"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: >-
            A server with a full disk rejects writes. Enlarge the volume, or remove other programs' files from it.
            If autopurge.purgeInterval is 0, remove that key. Do not delete log files by hand.

      - alert: ZooDiskStalls
        expr: zoo:server:warning{warning="disk_slow"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} stalls repeatedly."
          description: >-
            Log operations took longer than fsync.warningthresholdms. Stalls delay writes and can cause elections. Look
            for other users of the disk and for I/O limits, or move dataLogDir to a disk of its own.

      - alert: ZooMemoryQuotaHigh
        expr: zoo_memory_quota_used_bytes / zoo_memory_quota_bytes > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The tree of {{ $labels.instance }} has used over 80% of its memory quota."
          description: >-
            At the quota, the server refuses writes that add data. `zoo-server top` finds the large subtrees. Delete
            znodes, or raise the memory limit of all members.

      - alert: ZooMemoryHigh
        # Whatever its quota, a server refuses new data above 90% of its limit. The first part warns before that.
        expr: >-
          process_resident_memory_bytes / zoo_memory_limit_bytes > 0.85
          or sum without (warning, state)
          (zoo:server:warning{warning="memory_low"} or zoo:server:state{state="memory_full"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} is close to its memory limit."
          description: >-
            The whole tree must fit in memory. Check znode_count, approximate_data_size and watch_count for a leak in a
            client, or raise the limit.

      - alert: ZooFollowerLagging
        # This covers the warning `follower_lagging`, names the follower, and also counts a smaller lag if it lasts.
        expr: zoo_learner_lag_transactions > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Server {{ $labels.learner }} of {{ $labels.job }} lags {{ $value }} transactions behind the leader."
          description: >-
            Its clients wait longer, and the leader drops it if it exceeds syncLimit. Check its disk, CPU and network.

  - name: zoo-server-stability
    rules:
      - alert: ZooFrequentElections
        expr: max by (job, namespace) (changes(zoo_epoch[30m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The ensemble {{ $labels.job }} changed its leader {{ $value }} times in 30 minutes."
          description: >-
            Each change pauses the writes, and a failed leader's clients reconnect. Look for disk stalls, packet loss and
            lack of CPU time, or raise zoo.failover. The log target `ensemble` gives the reason for each change.

      - alert: ZooFrequentRestarts
        expr: (changes(process_start_time_seconds[30m]) and on (job, instance) zoo_build_info) > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The server {{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          description: >-
            Look for disk failures in the server's log, and for the out-of-memory killer in the kernel's log.

      - alert: ZooDataFilesLost
        expr: increase(zoo_lost_data_files_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Another program removes or changes the data files of {{ $labels.instance }}."
          description: >-
            The running server restores them, but a stopped server would lose data. The log names the files. Replace
            cleanup jobs with autopurge or "zoo-server purge".

      - alert: ZooDataRepaired
        expr: increase(zoo_scrub_repairs_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The scrub of {{ $labels.instance }} has repaired a damaged data file."
          description: >-
            No data was lost, but the disk may be failing. Check its SMART data and the kernel's log.

      - alert: ZooBackupGap
        # A server that has just started knows no gaps yet, so compare with the highest earlier count.
        expr: >-
          max by (job, namespace) (zoo_backup_gaps)
          - max by (job, namespace) (max_over_time(zoo_backup_gaps[1h] offset 1h)) > 0
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.job }} has a new gap."
          description: >-
            The servers have purged transactions that were not archived, so these moments cannot be restored.
            `zoo-server backup list` shows the gap. Raise zoo.backup.hold to outlast longer outages of the store.

  - name: zoo-server-performance
    rules:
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
        expr: >-
          (rate(connection_rejected[5m]) and on (job, instance) zoo_build_info) > 0
          or on (job, instance) max without (warning) (zoo:server:warning{warning="connections_full"}) == 1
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

  - name: zoo-server-security
    rules:
      - alert: ZooCertificateExpiresSoon
        expr: zoo:server:warning{warning="certificate_expiring"} == 1
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }}, or its CA, expires soon. The log names the port."
          description: >-
            New connections fail after the certificate or its CA has expired. See "Renew a certificate" in the guide.
            If the file is already new, search the log for "cannot reload certificates", and check that the reload is on.

      - alert: ZooRevocationListExpiresSoon
        expr: zoo:server:warning{warning="revocation_list_expiring"} == 1
        labels:
          severity: warning
        annotations:
          summary: "A revocation list of {{ $labels.instance }} expires soon, or cannot be loaded."
          description: >-
            Without a valid list, the server rejects all certificates of its CA, and the next election may fail. Publish
            a new list. If there is one, search the log for "cannot load a revocation list".

      - alert: ZooTicketExpiresSoon
        expr: zoo:server:warning{warning="ticket_expiring"} == 1
        labels:
          severity: warning
        annotations:
          summary: "The Kerberos ticket of {{ $labels.instance }} expires soon."
          description: >-
            Without a ticket, the member cannot connect to the others. Run kinit, or give its JAAS section a keytab.

      - alert: ZooCredentialsRejected
        expr: zoo:server:warning{warning="credentials_rejected"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Peers would reject the credentials of {{ $labels.instance }}."
          description: >-
            Open connections still work, but the next election may fail. Restart no member. The server's log gives the
            reason, and so does `zoo-server run ZOO_CFG --check`.

      - alert: ZooReloadRefused
        expr: zoo:server:warning{warning="reload_refused"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The new certificates or passwords of {{ $labels.instance }} cannot be used."
          description: >-
            The server keeps the old ones, but only until it restarts. Search its log for "cannot reload".
