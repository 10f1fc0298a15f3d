# Specs that the CRDs accept or reject. The operator's validation and a real API server are both tested with this table.
#
# A case is [path, value] or [path, value, text]. It sets the field at `path` of the kind's base spec, after the fields of
# its group's `with`. `[]` in a path is the first item, and the value null removes the field. The error message of a
# rejected case contains `text`, or by default the path. Each CEL rule must be violated by a case of each of its kinds.
#
#   valid             accepted by both
#   invalid           rejected by both
#   invalidInServer   rejected by the API server; the operator leaves types, patterns, upper bounds and crd/syntax.rs to it
#   invalidInOperator accepted by the API server, because a CRD cannot express the rule

bases:
  Repository:
    backend: {filesystem: {path: /, volume: {pvc: {name: claim}}}}
    encryption: {passwordSecretRef: {name: secret}}
  ClusterRepository:
    backend: {filesystem: {path: /, volume: {pvc: {name: claim}}}}
    encryption: {passwordSecretRef: {name: secret, namespace: holdfast-system}}
    allowedNamespaces: {selector: {matchLabels: {a: b}}}
  SnapshotPolicy:
    repository: {name: r}
    sources: [{pvc: {name: claim}}]
  SnapshotSchedule:
    policyRef: {name: p}
    schedule: {cron: "0 3 * * *"}
  Snapshot:
    policyRef: {name: p}
  Restore:
    source: {snapshotRef: {name: s}}
    target: {pvcRef: {name: claim}}
  Maintenance:
    repository: {name: r}
    schedule: {quick: {cron: "0 3 * * *", jitter: 1h}, full: {cron: "0 3 * * 0"}, timezone: Europe/Oslo}
    ownership: {owner: backup/r, takeoverPolicy: Force}
  RepositoryReplication:
    sourceRef: {name: r}
    destination: {filesystem: {volume: {pvc: {name: copy}}}}
    schedule: {cron: "0 3 * * *"}

# A valid value for each backend other than filesystem.
backends:
  s3: &s3 {bucket: b, auth: {secretRef: {name: keys}}}
  azure: &azure {storageAccount: acct, container: c, auth: {secretRef: {name: keys}}}
  gcs: &gcs {bucket: b, auth: {secretRef: {name: keys}}}
  sftp: &sftp {host: nas, username: u, path: /a, auth: {secretRef: {name: keys}}}
  webDav: &webDav {url: "https://nas:5006/a", auth: {secretRef: {name: keys}}}

groups:
  # Cache sizes
  - kinds: [Repository, ClusterRepository]
    valid:
      - [moverDefaults.cache, {contentCacheSize: {percent: 60}, metadataCacheSize: {size: 1Gi}}]
    invalidInOperator:
      - [moverDefaults.cache.contentCacheSize, 1Ki]
      - [maintenance.mover.cache.contentCacheSize, 1Ki]
  - kinds: [SnapshotPolicy, Restore, Maintenance]
    valid:
      - [mover.cache, {contentCacheSize: {size: 500M}, metadataCacheSize: {percent: 15}}]
    invalid:
      - [mover.cache.contentCacheSize, lots]
      - [mover.cache.contentCacheSize, {size: 1 GB}]
      - [mover.cache.contentCacheSize, {percent: 101}]
    invalidInServer:
      - [mover.cache.contentCacheSize, {percent: 10, size: 1Gi}]
    invalidInOperator:
      - [mover.cache.contentCacheSize, 512]
      - [mover.cache.contentCacheSize, {sise: 1Gi}]
      - [mover.cache.contentCacheSize, {size: 1Ki}]
      - [mover.cache, {metadataCacheSize: 1Gi, metadataCacheSizeMb: 1}, set only metadataCacheSizeMb]

  # Repositories
  - kinds: [ClusterRepository]
    valid:
      - [execution.mode, InNamespace]
  - kinds: [Repository, ClusterRepository]
    valid:
      - [engine, Restic]
      - [concurrency.maxConcurrentDeleteJobs, 2]
      - [moverDefaults.priorityClassName, backups]
      - [moverDefaults.cache, {contentCacheSize: 512Mi, metadataCacheSize: 2G}]
      - [moverDefaults.cache, {capacity: 2.5Gi, contentCacheSize: 0.5Gi, metadataCacheSize: 1.5G}]
      - [backend, {azure: *azure}]
      - [backend, {gcs: *gcs}]
      - [backend, {sftp: *sftp}]
      - [backend, {webDav: *webDav}]
      - [deletionProtection.recoveryWindow, 0]
      - [deletionProtection.recoveryWindow, "0"]
      - [deletionProtection.recoveryWindow, 1h30m]
      - [identityDefaults, {usernameExpr: "namespace + '-' + policyName", hostnameExpr: namespace}]
      - [identityDefaults, {cluster: lab}]
      - [identityDefaults, {cluster: lab, usernameExpr: policyName}]
      - [identityDefaults, {cluster: lab, hostnameExpr: "namespace + '.' + cluster"}]
      - [identityDefaults, {cluster: lab, usernameExpr: policyName + cluster, hostnameExpr: namespace}]
    invalid:
      - [engine, Borg]
      - [onNamespaceDelete, Maybe]
      - [backend, {}, spec.backend needs exactly one of]
      - [backend.filesystem.path, relative]
      - [backend.filesystem.volume, {}]
      - [backend.filesystem.volume, {pvc: {name: claim}, nfs: {server: nas, path: /tank}}]
      - [backend, {azure: {storageAccount: acct, container: c, auth: {}}}, azure.auth.secretRef is required]
      - [backend, {gcs: {bucket: b, auth: {}}}, gcs.auth.secretRef is required]
      - [backend, {webDav: {url: "https://u:p@nas/a", auth: {secretRef: {name: keys}}}}, spec.backend.webDav.url]
      - [catalog, {periodicRefresh: true, refreshInterval: 5s}, refreshInterval must be a duration]
      - [catalog.refreshInterval, 5m, has no effect without periodicRefresh]
      - [create.encryption, ROT13]
      - [create.splitter, AXE]
      - [create.hash, MD5]
      - [create.ecc, {algorithm: PARITY, overheadPercent: 5}]
      - [deletionProtection.recoveryWindow, 7d, 168h for 7 days]
      - [health.probe.interval, 29s]
      - [identityDefaults.cluster, Lab.one]
      - [maintenance.schedule.quick, {cron: "0 3 * * *", jitter: 25h}, quick.jitter]
      - [maintenance.schedule.full, {cron: "0 3 * * *", jitter: 25h}, full.jitter]
      - [maintenance.mover.podLabels, {job-name: x}]
      - [maintenance.mover.podAnnotations, {job-name: x}]
      - [maintenance.mover.cache.capacity, large]
      - [moverDefaults.podLabels, {job-name: x}]
      - [moverDefaults.podAnnotations, {batch.kubernetes.io/job-index: "1"}]
      - [moverDefaults.cache.capacity, large]
      - [moverDefaults.sourceColocation.mode, Required, use Auto]
      - [moverDefaults.securityContext, {runAsUser: 0}]
      - [moverDefaults.securityContext, {runAsGroup: 0}]
      - [moverDefaults.podSecurityContext, {fsGroup: 0}]
      - [moverDefaults.podSecurityContext, {supplementalGroups: [0]}]
      - [parameters.epoch.minDuration, 59m]
      - [parameters.blobRetention, {disabled: true}, requires spec.backend.s3]
      - [scheduleDefaults.jitter, 25h]
      - [scheduleDefaults.jitter, soon]
      - [server.auth, {generate: {}, insecure: {acknowledgeInsecure: true}}]
      - [server.auth.insecure, {}]
    invalidInServer:
      - [backend, {ftp: {host: h}}, spec.backend needs exactly one of] # The unknown field is pruned.
      - [backend.filesystem.volume, {nfs: {server: nas, path: relative}}]
      - [backend, {s3: {bucket: bucket/shop, auth: {secretRef: {name: keys}}}}, put a path in prefix]
      - [backend, {gcs: {bucket: "gs://bucket", auth: {secretRef: {name: keys}}}}, put a path in prefix]
      - [maintenance.schedule.quick.cron, "0 3 * *"]
      - [maintenance.schedule.full.cron, "0 3 * *"]
      - [scheduleDefaults.timezone, UTC+2]
      - [deletionProtection.threshold, -1]
      - [deletionProtection.recoveryWindow, 7]
      - [encryption.passwordSecretRef.key, ../a]
    invalidInOperator:
      - [identityDefaults.hostnameExpr, host, hostnameExpr uses the unknown variable host]
      - [identityDefaults.usernameExpr, namespace +, usernameExpr is not valid CEL]
      - [moverDefaults.securityContext, {privileged: true}, elevates privileges]
      - [moverDefaults.podSecurityContext, {runAsUser: 0}, elevates privileges]
      - [maintenance.mover.securityContext, {privileged: true}, elevates privileges]
      - [maintenance.mover.podSecurityContext, {runAsUser: 0}, elevates privileges]
  - kinds: [Repository, ClusterRepository]
    with: {catalog.periodicRefresh: true}
    invalid:
      - [catalog.refreshInterval, 99999999999999999999h, spec.catalog]
      - [health.probe.interval, 99999999999999999999h, spec.health.probe]
      - [parameters.epoch.minDuration, 99999999999999999999h, spec.parameters.epoch]
  - kinds: [Repository, ClusterRepository]
    with: {engine: Restic}
    invalid:
      - [backend, {azure: *azure}, must be filesystem or s3]
      - [backend, {gcs: *gcs}, must be filesystem or s3]
      - [backend, {sftp: *sftp}, must be filesystem or s3]
      - [backend, {webDav: *webDav}, must be filesystem or s3]
      - [create.hash, BLAKE3-256, require engine Kopia]
      - [health.indexBlobWarnThreshold, 5]
      - [maintenance.takeoverPolicy, Force]
      - [moverDefaults.cache, {capacity: 5Gi}]
      - [moverDefaults.throttle, {uploadBytesPerSecond: 1000}]
      - [parameters, {epoch: {minDuration: 6h}}]
      - [server, {}]
  - kinds: [Repository, ClusterRepository]
    with: {mode: ReadOnly}
    invalid:
      - [parameters, {epoch: {minDuration: 6h}}, ReadOnly forbids writes]
  - kinds: [Repository, ClusterRepository]
    with: {backend: {s3: *s3}, create.enabled: true}
    valid:
      - [backend.s3.prefix, no-slash]
      - [backend.s3.endpoint, "s3.example.org:9000"]
      - [backend.s3.endpoint, "https://[fd00::1]:9000"]
      - [backend.s3.tls, {caBundleRef: {configMapName: ca}}]
      - [parameters.blobRetention, {compliance: {period: 720h}}]
      - [parameters.blobRetention, {disabled: true}]
    invalid:
      - [backend.s3.auth, {}]
      - [backend.s3.auth.workloadIdentity, {serviceAccountName: a}, s3.auth needs exactly one]
      - [backend.s3.endpoint, "https://s3.example.org/bucket"]
      - [backend.s3.endpoint, "fd00::1:9000"]
      - [backend.s3.pointInTime, "2026-01-01T00:00:00Z"]
      - [backend.s3.prefix, /a]
      - [backend.s3.prefix, a//b]
      - [backend.s3.prefix, a/../b]
      - [backend.s3.tls, {disableTls: true, insecureSkipVerify: true}]
      - [backend.s3.tls, {disableTls: true, caBundleRef: {configMapName: ca}}]
      - [parameters.blobRetention, {}]
      - [parameters.blobRetention, {compliance: {period: 720h}, disabled: true}]
      - [parameters.blobRetention.governance.period, 23h]
      - [parameters.blobRetention.compliance.period, 30d]
  - kinds: [Repository]
    with: {backend: {s3: *s3}, backend.s3.tls.caBundleRef.configMapName: ca}
    invalid:
      - [backend.s3.endpoint, "http://s3.example.org"] # Plain HTTP would ignore the CA bundle.
      - [backend.s3.auth.secretRef.namespace, other]
      - [catalog.fallbackNamespace, other]
      - [encryption.passwordSecretRef.namespace, other]
      - [server.namespace, other]
    invalidInOperator:
      - [identityDefaults, {cluster: lab, hostnameExpr: namespace}, cluster has no effect]
      - [identityDefaults, {cluster: lab, usernameExpr: labels.cluster, hostnameExpr: "'cluster'"}, cluster has no effect]
  - {kinds: [Repository], with: {backend: {azure: *azure}}, invalid: [[backend.azure.auth.secretRef.namespace, other]]}
  - {kinds: [Repository], with: {backend: {gcs: *gcs}}, invalid: [[backend.gcs.auth.secretRef.namespace, other]]}
  - {kinds: [Repository], with: {backend: {sftp: *sftp}}, invalid: [[backend.sftp.auth.secretRef.namespace, other]]}
  - {kinds: [Repository], with: {backend: {webDav: *webDav}}, invalid: [[backend.webDav.auth.secretRef.namespace, other]]}
  - kinds: [ClusterRepository]
    valid:
      - [catalog.fallbackNamespace, shop]
      - [encryption.passwordSecretRef.key, A_b.c]
      - [identityDefaults, {cluster: lab, hostnameExpr: namespace}] # cluster also maps hostnames to namespaces.
    invalid:
      - [allowedNamespaces, {}]
      - [allowedNamespaces, {all: false}, "all: false is not allowed"]
      - [allowedNamespaces.selector.matchExpressions, [{key: tier, operator: Exists, values: [gold]}]]
    invalidInServer:
      - [catalog.fallbackNamespace, Shop]

  # Mover settings
  - kinds: [SnapshotPolicy, Restore, Maintenance, RepositoryReplication]
    valid:
      - [mover.podLabels, {team: storage, sidecar.istio.io/inject: x, app.kubernetes.io/part-of: x}]
      - [mover.podAnnotations, {note: any text, sidecar.istio.io/inject: x, app.kubernetes.io/part-of: x}]
    invalid:
      - [mover.podLabels, {job-name: x}]
      - [mover.podAnnotations, {job-name: x}]
  - kinds: [SnapshotPolicy]
    invalid:
      - [mover.sourceColocation.mode, Required, use Auto]
  - kinds: [SnapshotPolicy, Restore, Maintenance]
    invalid:
      - [mover.cache.capacity, large]
  - kinds: [SnapshotPolicy, Restore]
    valid:
      - [mover, {privilegedMode: true}]
      - [mover, {securityContext: {runAsUser: 0, runAsGroup: 0}}]
      - [mover, {securityContext: {runAsUser: 1000, runAsGroup: 0}, privilegedMode: true}]
      - [mover.podSecurityContext, {fsGroup: 0, supplementalGroups: [5, 0]}]
    invalid:
      - [mover, {securityContext: {runAsUser: -1}}, must not be negative]
      - [mover, {securityContext: {runAsUser: -1}, privilegedMode: true}, must not be negative]
      - [mover, {securityContext: {runAsUser: 0}, privilegedMode: false}, 0 requires privilegedMode]
      - [mover, {podSecurityContext: {runAsUser: 0}, privilegedMode: false}, 0 requires privilegedMode]
      - [mover.inheritSecurityContextFrom, {}]
  - kinds: [SnapshotPolicy]
    valid:
      - [mover.affinity, {podAntiAffinity: {}}]
      - [mover.cache, {capacity: 5Gi, mode: Ephemeral}]
      - [mover.inheritSecurityContextFrom.pvcConsumer.container, db]
      - [mover.nodeSelector, {disk: fast}]
      - [mover.podSecurityContext, {fsGroup: 1000, fsGroupChangePolicy: Always, supplementalGroups: [5]}]
      - [mover.resources, {limits: {memory: 1Gi, cpu: 2}}]
      - [mover.securityContext, {runAsUser: 1000, runAsGroup: 1000}]
      - [mover.tolerations, [{operator: Exists}]]
      - [mover.ttlSecondsAfterFinished, 0]
    invalid:
      - [mover.cache.mode, Shared]
      - [mover.ttlSecondsAfterFinished, -1]
      - [mover.podLabels, {app.kubernetes.io/managed-by: x}]
      - [mover.podLabels, {batch.kubernetes.io/job-name: x}]
      - [mover.podAnnotations, {kopiur.home-operations.com/job-spec: x}]
      - [mover.podAnnotations, {container.apparmor.security.beta.kubernetes.io/mover: x}]
      - [mover.podAnnotations, {container.seccomp.security.alpha.kubernetes.io/mover: x}]
      - [mover.podAnnotations, {seccomp.security.alpha.kubernetes.io/pod: x}]
    invalidInServer:
      - [mover.inheritSecurityContextFrom.pvcConsumer.container, a.b]
    invalidInOperator:
      - [mover.affinity, {nodes: {}}, unknown field nodes]

  # Policies
  - kinds: [SnapshotPolicy]
    valid:
      - [identity, {username: Ops Team, hostname: shop.lab}]
      - [retention, {}]
      - [retention, {keepLatest: 0, keepDaily: 7}]
      - [retention.keepLatest, 1]
      - [retention.keepHourly, 1]
      - [retention.keepDaily, 1]
      - [retention.keepWeekly, 1]
      - [retention.keepMonthly, 1]
      - [retention.keepAnnual, 1]
      - ["sources[].sourcePathOverride", /data]
      - ["sources[].sourcePathOverride", /a/.b]
      - [volumeSnapshotClassName, csi]
      - [files.ignoreRules, ['Photos \[2020', "*.[oa]", "[[:digit:]]*", "a]", ./thumbs, "*.{bak,old}"]]
    invalid:
      - [compression.compressor, zip]
      - [compression.neverCompress, [jpg]]
      - [credentialProjection.enabled, true]
      - [errorHandling.failFast, false]
      - [files.ignoreRules, ["!kept"]]
      - [groupBy, Namespace]
      - [hooks.beforeSnapshot, [{}]]
      - [hooks.afterSnapshot, [{}]]
      - ["hooks.beforeSnapshot[].workloadExec", {podSelector: {}, command: [x], timeout: 99999h}]
      - ["hooks.afterSnapshot[].workloadExec", {podSelector: {}, command: [x], timeout: 6h1s}]
      - [identity.username, a@b]
      - [identity.hostname, -a]
      - [identity.hostname, "a\tb"]
      - [repository, null, needs exactly one of repository and repositories]
      - [repository, {kind: ClusterRepository, name: r, namespace: x}, namespace is not allowed]
      - [retention, {keepLatest: 0, keepAnnual: 0}, keeps nothing]
      - [retention.keepLatest, 0, keeps nothing]
      - [retention.keepHourly, 0, keeps nothing]
      - [retention.keepDaily, 0, keeps nothing]
      - [retention.keepWeekly, 0, keeps nothing]
      - [retention.keepMonthly, 0, keeps nothing]
      - [retention.keepAnnual, 0, keeps nothing]
      - [sources, [{}], needs exactly one of pvc and pvcSelector]
      - [sources, [{pvc: {name: claim}}, {pvc: {name: claim}}], lists a PVC twice]
      - [sources, [{pvcSelector: {}, sourcePathOverride: /data}], could give two PVCs the same path]
      - [sources, [{pvcSelector: {}}, {pvcSelector: {}, sourcePathStrategy: PvcNamespacedName}], must be the same]
      - [sources, [{pvcSelector: {namespaceSelector: {matchNames: [a, b]}}}], "only the policy's own namespace"]
      - [sources, [{pvcSelector: {labelSelector: {matchExpressions: [{key: tier, operator: In}]}}}], values must be set]
      - ["sources[].sourcePathOverride", data]
      - ["sources[].sourcePathOverride", /]
      - ["sources[].sourcePathOverride", /data/]
      - ["sources[].sourcePathOverride", /a/../b]
      - ["sources[].sourcePathStrategy", PvcNamespacedName]
    invalidInServer:
      - [defaultDeletionPolicy, Shred]
      - [files.ignoreRules, ["Photos [2020"], without a]
      - [files.ignoreRules, [""]]
      - [sources, []]
      - [sources, [{pvc: {name: My_PVC}}], "spec.sources[0].pvc.name"]
      - [repository.name, "r?watch=1"]
      - [retention.keepDaily, -1]
      - [volumeSnapshotClassName, a b]
  - kinds: [SnapshotPolicy]
    with: {repository.kind: ClusterRepository, copyMethod: Direct}
    valid:
      - [credentialProjection.enabled, true]
      - ["sources[].readOnly", false]
    invalid:
      - [staging, {}]
  - kinds: [SnapshotPolicy]
    with: {repository: null, repositories: [{name: a}, {name: b}]}
    invalid:
      - [hooks, {}]
      - [repositories, [{name: r}, {name: r}]]
      - [repositories, [{kind: ClusterRepository, name: r, namespace: x}], namespace is not allowed]

  # Schedules and Snapshots
  - kinds: [SnapshotSchedule, RepositoryReplication]
    valid:
      - [schedule.cron, "@every 24h"]
      - [schedule.cron, "@every 1h30m"]
      - [schedule.cron, " 0  3\t* * * "]
      - [schedule.cron, "? 03 ? jan-Mar mon-FRI"]
      - [schedule.cron, "H(0-29)/10 9-17,22-23 1-9,L * 7"]
      - [schedule.cron, "0/15 3 15W,LW * MON-SUN,5L,FRI#2"]
      - [schedule.timezone, Etc/GMT+2]
      - [schedule.timezone, America/Argentina/Buenos_Aires]
      - [schedule.timezone, UTC]
    invalid:
      - [schedule.jitter, 25h]
    invalidInServer:
      - [schedule.cron, "0 3 * *"]
      - [schedule.cron, "0 3 * * "]
      - [schedule.cron, "0 3 * * FRI-MON"]
      - [schedule.cron, "0 3 * * Sunday"]
      - [schedule.cron, "0 22-2 * * *"]
      - [schedule.cron, "0 18-12 * * *"]
      - [schedule.cron, "0 24 * * *"]
      - [schedule.cron, "*/0 3 * * *"]
      - [schedule.cron, "@every 1d"]
      - [schedule.cron, "TZ=UTC 0 3 * * *"]
      - [schedule.timezone, UTC+2]
      - [schedule.timezone, Local]
      - [schedule.timezone, ""]
      - [schedule.timezone, "+02:00"]
      - [schedule.timezone, Europe/Berln]
      - [schedule.timezone, europe/berlin]
  - kinds: [SnapshotSchedule]
    valid:
      - [schedule.concurrencyPolicy, Forbid]
      - [schedule.concurrencyPolicy, Allow]
      - [schedule.concurrencyPolicy, Replace]
    invalid:
      - [policyRef, null, needs exactly one of policyRef and policySelector]
      - [policySelector, {matchLabels: {tier: gold}}, needs exactly one of policyRef and policySelector]
    invalidInServer:
      - [deletion.onScheduleDelete, Orphan]
      - [failedJobsHistoryLimit, -1]
      - [schedule.startingDeadlineSeconds, -5]
  - kinds: [SnapshotSchedule]
    with: {policyRef: null}
    valid:
      - [policySelector, {matchLabels: {tier: gold}}]
    invalid:
      - [policySelector.matchExpressions, [{key: tier, operator: In}], values must be set]
      - [policySelector.matchExpressions, [{key: tier, operator: Exists, values: [a]}], values must be set]
      - [policySelector.matchExpressions, [{key: tier, operator: Near}]]
  - kinds: [SnapshotSchedule, Snapshot]
    valid:
      - [policyRef.namespace, default]
    invalidInOperator:
      - [policyRef.namespace, apps]
  - kinds: [Snapshot]
    invalid:
      - [tags, {"a:b": c}]
    invalidInServer:
      - [deletionPolicy, Shred]
      - [failurePolicy.backoffLimit, -1]
      - [policyRef.name, "p\n"]

  # Restores
  - kinds: [Restore]
    valid:
      - [repository, {name: r}]
      - [source, {fromPolicy: {name: a.b, namespace: shop}}]
      - [target, {pvc: {name: data-0, storageClassName: ""}}]
      - [target, {populator: {}}]
      - [target, {pvc: {name: c, capacity: 1.5Gi}}]
      - [target, {pvc: {name: c, capacity: "2e9"}}]
      - [target, {pvc: {name: c, capacity: 1288490188800m}}]
      - [target.pvcRef.namespace, default]
      - [options, {writeSparseFiles: true, writeFilesAtomically: true, overwriteFiles: true}]
      - [options, {writeFilesAtomically: false}]
    invalid:
      - [options, {skipExisting: true, overwriteFiles: true}, skipExisting cannot be combined]
      - [options, {skipExisting: true, enableFileDeletion: true}, skipExisting cannot be combined]
      - [options, {overwriteSymlinks: false, overwriteFiles: true}, overwritten together]
      - [options.overwriteDirectories, true]
      - [options.overwriteSymlinks, true]
      - [policy.onMissingSnapshot, Ask]
      - [policy.waitTimeout, "5"]
      - [repository, {kind: ClusterRepository, name: r, namespace: x}, namespace is not allowed]
      - [repository, {kind: Other, name: r}, spec.repository.kind]
      - [source, {}]
      - [source.fromPolicy, {name: p}, spec.source needs exactly one]
      - [target, {}]
      - [target.populator, {}, spec.target needs exactly one]
      - [target, {pvc: {name: c, capacity: "0"}}, capacity must be a size]
      - [target, {pvc: {name: c, capacity: 5 Gi}}, capacity must be a size]
      - [target, {pvc: {name: c, capacity: 500m}}, capacity must be a size]
      - [target, {pvc: {name: c, accessModes: [ReadOnlyMany]}}, accessModes must be writable]
    invalidInServer:
      - [source, {fromPolicy: {name: p, namespace: "x;$(id)"}}, spec.source.fromPolicy.namespace]
      - [source, {fromPolicy: {name: ../secrets/a}}, spec.source.fromPolicy.name]
      - [target, {pvc: {name: --all}}, spec.target.pvc.name]
      - [target, {pvc: {name: c, storageClassName: "`id`"}}, spec.target.pvc.storageClassName]
    invalidInOperator:
      - [target.pvcRef.namespace, apps]
  - kinds: [Restore]
    with: {source: {identity: {username: u, hostname: h}}, repository: {name: r}}
    valid:
      - [target, {pvc: {name: c}}]
      - [target, {populator: {}}]
    invalid:
      - [repository, null]
      - [source.identity, {username: u, hostname: h, snapshotID: k1, offset: 1}, snapshotID cannot be combined]
  - kinds: [Restore]
    with: {target: {browse: {tokenHash: "0000000000000000000000000000000000000000000000000000000000000000"}}}
    invalid:
      - [options, {}]
      - [dryRun, true]

  # Maintenance and replication
  - kinds: [Maintenance]
    invalid:
      - [mover.securityContext, {runAsUser: 0}]
      - [mover.podSecurityContext, {fsGroup: 0}]
      - [ownership.owner, me]
      - [repository, {kind: ClusterRepository, name: r, namespace: x}, namespace is not allowed]
      - [schedule.quick.jitter, 25h]
      - [schedule.full.jitter, 25h]
    invalidInServer:
      - [schedule.quick.cron, "0 3 * *"]
      - [schedule.full.cron, "0 3 * *"]
    invalidInOperator:
      - [mover.securityContext, {privileged: true}, elevates privileges]
      - [mover.podSecurityContext, {runAsUser: 0}, elevates privileges]
  - kinds: [RepositoryReplication]
    invalid:
      - [destination, {}]
      - [destination.filesystem.volume, {}]
      - [destination, {azure: {storageAccount: acct, container: c, auth: {}}}, azure.auth.secretRef]
      - [destination, {gcs: {bucket: b, auth: {}}}, gcs.auth.secretRef]
      - [destination, {webDav: {url: "https://u:p@nas/a", auth: {secretRef: {name: keys}}}}, webDav.url]
      - [sourceRef, {kind: ClusterRepository, name: r, namespace: x}, namespace is not allowed]
  - kinds: [RepositoryReplication]
    with: {destination: {s3: *s3}}
    invalid:
      - [destination.s3.auth, {}]
      - [destination.s3.endpoint, a/b]
      - [destination.s3.prefix, /]
      - [destination.s3.tls, {disableTls: true, insecureSkipVerify: true}]
