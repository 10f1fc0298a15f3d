# What this version must read from the recording in the directory 3. The tests are in dev/crates/formats.
#
# The sections up to `results` have a selection of each record's values. The tests also check that no other key is lost.

objects:
  ClusterRepository kopia:
    spec: {engine: Kopia, deletionProtection: {threshold: 2}}
    status:
      uniqueId: 4f4ac9e0ade7fd319e860f050faf6a56a5bc0dedab5f77284c7628fda7aa5ea3
      deletionProtection: {latestHeldDeletionAt: "2027-01-09T06:35:47Z"}
      pvcHealth: {acceptedLosses: {kopia/uploads: "2027-01-09T06:26:32.221839899Z"}}
  Repository restic/restic:
    spec: {engine: Restic, backend: {filesystem: {path: /repository, volume: {pvc: {name: restic}}}}}
    status: {uniqueId: 6fe5cb1f023e775277beda5bed0533856150809bc249fc6ad808ee24bebe2ecd}
  SnapshotPolicy kopia/photos:
    spec: {retention: {keepLatest: 1}, copyMethod: Direct}
    status: {resolved: {identity: {username: photos, hostname: kopia}, sourcePath: /pvc/photos}}
  SnapshotPolicy kopia/shop:
    spec:
      copyMethod: Snapshot
      hooks: &hooks
        beforeSnapshot:
          - workloadExec:
              podSelector: {matchLabels: {app: shop}}
              container: shop
              command: [sh, -c, echo dumped > /data/dump && sync -f /data]
              timeout: 2m
        afterSnapshot:
          - workloadExec: {command: [rm, /data/dump]}
  SnapshotSchedule kopia/wiki:
    spec: {policyRef: {name: wiki}, schedule: {cron: "H 18 * * *", timezone: UTC, jitter: 5m}}
  Snapshot kopia/wiki-1:
    spec: {pin: true, description: Before the launch}
    status:
      phase: Succeeded
      origin: manual
      pinned: true
      snapshot: {kopiaSnapshotID: eedc41bc85232aae8bff26c6028ed3c8}
      stats: {sizeBytes: 27}
  Snapshot kopia/orders-2:
    status:
      phase: Succeeded
      stats: &orders-2 {changedDatabase: orders.db, doubtfulDatabases: {orders.db: LogMissing}, database: Embedded}
  Snapshot kopia/logs-3:
    status:
      deletion: {deletedBy: {user: holdfast-admin, kind: Snapshot, name: logs-3, time: "2027-01-09T06:35:47Z"}}
  Snapshot kopia/kopia-c81ded3c-c6340e3bfff1:
    status: {phase: Discovered, origin: discovered, unmanaged: NoPolicy, stats: {sizeBytes: 262152}}
  Snapshot restic/logs-scheduled-20270109063357:
    status: {phase: Succeeded, origin: scheduled}
  DeletedSnapshot kopia/logs-2-2a5f00d5:
    spec:
      cause: External
      expiresAt: "2027-01-16T06:34:54Z"
      snapshot:
        name: logs-2
        policy: logs
        pvc: logs
        deletedBy: {user: holdfast-admin, kind: Snapshot, name: logs-2, time: "2027-01-09T06:34:44Z"}
  Restore kopia/wiki-rollback-270109-062545080-0:
    status: {phase: Completed, resolved: {kopiaSnapshotID: 88ced40fe4426ab9afc5056d7b5d3313}}
  Restore kopia/shop-restore-test:
    spec: {source: {fromPolicy: {name: shop}}}
    status: {test: {lastPassed: {durationSeconds: 63, endTime: "2027-01-09T06:31:27.916575991Z"}}}
  Artifact snapshot-99be3db8eccc5c4d:
    spec: {namespace: kopia, recordedFor: {name: photos-1}}
    status: {state: Attributed, sizeBytes: 1259}
  Artifact snapshot-3c37eaff6042d81c:
    spec: {namespace: restic, recordedFor: {name: notes-1}}
    status: {state: Retained, reason: SnapshotRetained, sizeBytes: 1188}
  Artifact etcd-e956077c8024e883:
    spec: {namespace: cozystack, baseUri: "s3://archive", key: cozystack/db/monday.db}
    status: {state: Released, reason: NoLongerListed, listing: {consecutiveMisses: 2}}
  Artifact etcd-4945b7f0918d094a:
    spec: {recordedFor: {name: tuesday, reportedBytes: 20000}}
    status: {state: Retained, reason: RetainedByDriver, sizeBytes: 20000}
  Artifact etcd-f11dcde9e6a6dd14:
    status: {state: Attributed, backups: [{name: wednesday}], sizeBytes: 300000}
  Artifact b78c8d8d-96aa-46f9-afde-9cda363ed1d5:
    spec: {job: {name: thursday}}
    status: {state: InFlight}
  BackupStore archive:
    spec: {bucket: archive, layout: {path: "{namespace}/{application}/{artifact...}"}}
    status: {lastCompleteListing: {bytes: 320000, objects: 2}}

annotations:
  PersistentVolumeClaim kopia/wiki:
    provenance:
      lineage: {id: 6ba84a7b-d9f9-4de4-8e49-2ec989396eb0, beganAt: "2027-01-09T06:25:34Z"}
      restored: {backupStartedAt: "2027-01-09T06:25:44.399716397Z", bytes: 27}
    overdue-clocks: [{policy: wiki, repository: kopia, overdueAt: "2027-01-10T18:46:54Z"}]
    scheduled-backups: {policy: wiki, mount: {workload: wiki, image: busybox, path: /data}}
  PersistentVolumeClaim kopia/cache:
    inconsistency-accepted: [cache.db]
  SnapshotPolicy kopia/shop:
    restore-test-settings: &test
      script: grep -q dumped /data/dump
      container: shop
      pods: [{containers: [{image: "busybox:1.37"}], volumes: [{persistentVolumeClaim: {claimName: shop}}]}]
  Lease holdfast-system/holdfast-deletion-queue-c44c5bf2e4746cf0bdc14e48a9d3f237:
    mass-deletion-hold: {heldUntil: "2027-01-09T06:35:47Z", thresholds: {kopia: 2}}
  Lease holdfast-system/holdfast-deletion-queue-258667d435f832244572f5693f25becc:
    mass-deletion-hold: {heldUntil: "2027-01-09T06:35:09Z", thresholds: {restic: 2}}

configMaps:
  journal:
    9fc902bb9a5c3af6d9f06dbe344b3667: {policy: Retain, pinned: false}
    c81ded3cd24572ad8e5d004fcf87bd62: {policy: Delete, policyUid: b30345cc-77bb-44fa-8d8c-cfad49eac38b}
    # logs-2, which is in the recycle bin.
    69ba1b5d5d4a76328e3ccc425f1a1302: {deleted: true}
  repositories: [{name: kopia, writable: true, listing: Complete}]

tags:
  kopia:
    wiki-1: &wiki-1
      cluster: 1034eab3-239c-4c4f-a7ca-12ece7117127
      pinned: true
      metadata:
        pvc: wiki
        uid: 1000
        read: live
        safety: false
        application: {uid: 1000, gid: 1000, fsGroup: 2000, supplementalGroups: [3000]}
        volume: {capacity: 1Gi, accessModes: [ReadWriteOnce], storageClassName: holdfast-hostpath}
      protection:
        policy: wiki
        managedBy: Helm
        schedules: [{cron: "H 18 * * *", timezone: UTC, jitter: 5m}]
        retention: {keepLatest: 2}
        files: {ignoreRules: ["*.tmp"]}
        copyMethod: Direct
    wiki-rollback-270109-062545080-0-safety:
      source: wiki@kopia:/pvc/wiki
      snapshotUid: eff0e4ac-fa9e-4ecd-9921-c20e3d9f336a
      pinned: false
      fileMetadata: none
      metadata: {safety: true}
    uploads-3:
      metadata: {provenance: {policy: uploads, acceptedBefore: "2027-01-09T06:26:32.221839899Z"}}
    orders-2:
      pinned: false
      metadata: *orders-2
      fileMetadata: '{"bytes":52,"changesListings":false,"digest":"OY85trYgSPK4qFukweCHb9CTNbgSiHvWVwRbWcch5Ps=","object":"1a19ae8f4fdd1f6eb9b4f9d63b78e6c2"}'
    cache-2:
      metadata:
        doubtfulDatabases: {cache.db: LogMissing}
        provenance: {acceptedDatabases: [fd4e484c-4e10-4808-bed6-6e15b0fdb82b, [cache.db]]}
    disk-1:
      metadata:
        dataTime: "2027-01-09T06:29:10Z"
        read: {copiedAfter: "2027-01-09T06:29:07Z"}
        volume: {volumeMode: Block, capacity: 4Mi}
    shop-2:
      protection: {copyMethod: Snapshot, hooks: *hooks, test: *test}
  restic:
    wiki-1: *wiki-1
    wiki-rollback-270109-062545109-0-safety:
      source: wiki@restic:/pvc/wiki
      snapshotUid: ceed5055-56c7-48e4-b7f8-f3fed1b0ceea
      pinned: false
      metadata: {safety: true}
    orders-2:
      metadata: *orders-2
    cache-2:
      metadata:
        doubtfulDatabases: {cache.db: LogMissing}
        provenance: {acceptedDatabases: [7f15e01f-2d41-454c-9cba-30e04a719e5f, [cache.db]]}
    disk-1:
      metadata: {volume: {volumeMode: Block, capacity: 4Mi}}

results:
  kopia/snapshot-backup:
    result:
      backedUp:
        taken: 1
        first:
          snapshotId: 5d70f52dadb2b61e9fa54db46f75b82a
          sizeBytes: 7
          bytesNew: 413
          resolved: {volume: {name: logs}, backupUser: {uid: 65532}}
  restic/snapshot-backup/failed:
    error:
      class: SourceUnreadable
      message: >-
        The backup ran as user 1000, who may not read /unreadable (owner 1000:1000, mode 0000) in the volume. No backup was saved.
        Let user 1000 read the files, with chmod or chown. Or, to back up as root, set spec.mover.privilegedMode: true in the
        SnapshotPolicy.
      log:
        - "holdfast-mover 0.1.0: opening /repository/repository"
        - connected, unique id 6fe5cb1f023e775277beda5bed0533856150809bc249fc6ad808ee24bebe2ecd
        - >-
          details: the backup failed: /data/holdfast-1034eab3-239c-4c4f-a7ca-12ece7117127/unreadable: Permission denied (os error 13).
          No backup was saved. Check that the source volume is mounted and readable b
  kopia/snapshot-pin:
    result: {pinned: {snapshotId: eedc41bc85232aae8bff26c6028ed3c8, pinned: true}}
  restic/snapshot-delete-batch:
    result: {batch: {resultCodes: D}}
  restic/restore:
    result: {restore: {restored: {files: 2, bytes: 27}}}

# After the operator has read the results of the Jobs logs-5, and scanned the repositories. The usage is the recorded
# one plus those two backups. photos-1 stays because of its exemption, orders-1 because orders-2 is doubtful, and uploads
# has an accepted loss. cache-2 is good, because its database is accepted. No metadata snapshot is listed.
outcome:
  kopia:
    backups:
      cache-1: Succeeded
      cache-2: Succeeded
      disk-1: Succeeded
      logs-3: Deleting held, deleted by holdfast-admin
      logs-4: Deleting held, deleted by holdfast-admin
      logs-5: Succeeded
      logs-scheduled-20270109063326: Succeeded
      notes-1: Discovered retained
      notes-2: Discovered retained
      orders-1: Succeeded
      orders-2: Succeeded
      photos-1: Succeeded
      photos-3: Succeeded
      share-1: Succeeded
      share-2: Succeeded
      share-3: Failed
      shop-1: Succeeded
      shop-2: Succeeded
      uploads-1: Succeeded
      uploads-2: Succeeded
      uploads-3: Succeeded
      wiki-1: Succeeded pinned
      wiki-2: Succeeded
      wiki-3: Succeeded
      wiki-rollback-270109-062545080-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-16T06:34:54Z, deleted by holdfast-admin
      photos-2: Routine until 2027-01-10T06:26:22Z
    passedTests:
      shop-restore-test: "2027-01-09T06:31:27.916575991Z"
    health:
      cache: {lastGood: cache-2, problems: []}
      disk: {lastGood: disk-1, problems: []}
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: kopia-c81ded3c-c6340e3bfff1, problems: [SourceShrank]}
      orders: {lastGood: orders-1, problems: [DatabaseChanged]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      share: {lastGood: share-2, problems: [BackupFailed]}
      shop: {lastGood: shop-2, problems: []}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 26
    usage: {count: "25", size: "20609", attributed: 18602, retained: 2007, binned: 825, safety: 553}
  restic:
    backups:
      cache-1: Succeeded
      cache-2: Succeeded
      disk-1: Succeeded
      logs-3: Deleting held, deleted by holdfast-admin
      logs-4: Deleting held, deleted by holdfast-admin
      logs-5: Succeeded
      logs-scheduled-20270109063357: Succeeded
      notes-1: Discovered retained
      notes-2: Discovered retained
      orders-1: Succeeded
      orders-2: Succeeded
      photos-1: Succeeded
      photos-3: Succeeded
      share-1: Succeeded
      share-2: Succeeded
      share-3: Failed
      uploads-1: Succeeded
      uploads-2: Succeeded
      uploads-3: Succeeded
      wiki-1: Succeeded pinned
      wiki-2: Succeeded
      wiki-3: Succeeded
      wiki-rollback-270109-062545109-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-16T06:35:07Z, deleted by holdfast-admin
      photos-2: Routine until 2027-01-10T06:26:23Z
    health:
      cache: {lastGood: cache-2, problems: []}
      disk: {lastGood: disk-1, problems: []}
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: restic-b1f10f7b-9ae61b9b9f57, problems: [SourceShrank]}
      orders: {lastGood: orders-1, problems: [DatabaseChanged]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      share: {lastGood: share-2, problems: [BackupFailed]}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 24
    usage: {count: "23", size: "29958", attributed: 25943, retained: 4015, binned: 1885, safety: 1446}
  cozystack: {count: "2", size: "320000", attributed: 300000, retained: 20000, binned: 0, safety: 0}

# After the policy notes is created again, with keepLatest: 1.
adopted:
  backups: {notes-1: Succeeded, notes-2: Succeeded retained}
  health: {notes: {problems: [SourceShrank]}}

rewritten:
  acceptances:
    objectUid: 75be8e6c-f845-4b05-8f74-1e850f711d05
    pvcs: {kopia/uploads: "2027-01-09T06:26:32.221839899Z"}
  ledger: {records: 58, artifacts: 57, unwritten: 0}

deletions:
  kopia:
    - confirmedAt: "2027-01-09T06:34:42.512192312Z"
      entry:
        namespace: kopia
        name: logs-1-3085b662
        snapshot: 686f9a944d719c8b54432c85c4ae0f78
        source: {username: logs, hostname: kopia, path: /pvc/logs}
        startTime: "2027-01-09T06:32:26.828696039Z"
  restic:
    - confirmedAt: "2027-01-09T06:34:55.748634963Z"
      entry: {snapshot: 281262be9731fb8db3a40408f76681372df005e1c0de127f50f78e6bece6727d}
  replication: {deleteExtra: {deleted: [8d97b87f5b8d]}}

# The Kopia snapshots that maintenance deletes: the metadata snapshots of share-1 and orders-1. Those of share-2 and
# orders-2 have the same objects.
unneededSnapshots: 2

# By Snapshot and path: the mode, the contents and the other metadata.
files:
  kopia:
    wiki-1: &wiki-1-files
      state: 644 wiki-1
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    wiki-rollback-270109-062545080-0-safety: &safety-files
      state: 644 overwritten
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    photos-1: &photos-1-files
      state: 644 photos-1
      album: 644 692 bytes, SHA-256 b7703f7bd998bf1b
    kopia-c81ded3c-c6340e3bfff1: &notes-1-files
      state: 644 notes-1
      database: 644 131072 bytes, SHA-256 fa43239bcee7b97c, 2 names
      link: 644 131072 bytes, SHA-256 fa43239bcee7b97c, 2 names
    share-2: &share-2-files
      state: 644 share-2
      team: default:group:1002:5
      team/plan: 644 The plan, 2 names, user.author=alice, user:1001:4
      link: 644 The plan, 2 names, user.author=alice, user:1001:4
      pipe: 644 pipe
      caf\xe9: 644 Latin-1
      names/\xe8: 644 first
      names/\xe9: 644 second
      names/\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff: 644 long
      names/x.kopia-entry: 644 placeholder
      names/x~holdfast-0123456789abcdef0123456789abcdef: 644 look-alike
    orders-2: &orders-2-files
      state: 644 orders-2
      orders.db: 644 4096 bytes, SHA-256 ed2d7d8765ab7476
      lock: 644, 2 names
      link: 644, 2 names
    cache-2: &cache-2-files
      state: 644 cache-2
      cache.db: 644 4096 bytes, SHA-256 ed2d7d8765ab7476
    disk-1: &disk-1-files
      device: 600 4194304 bytes, SHA-256 489b567c42419a7a
    shop-2: {dump: 644 dumped}
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
  restic:
    wiki-1: *wiki-1-files
    wiki-rollback-270109-062545109-0-safety: *safety-files
    photos-1: *photos-1-files
    restic-b1f10f7b-9ae61b9b9f57: *notes-1-files
    share-2: *share-2-files
    orders-2: *orders-2-files
    cache-2: *cache-2-files
    disk-1: *disk-1-files
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
