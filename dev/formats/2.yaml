# What this version must read from the recording in the directory 2. The tests are in dev/crates/formats.
#
# The sections up to `results` have a selection of each record's values. The tests also check that no other key is lost.

objects:
  ClusterRepository kopia:
    spec: {engine: Kopia, deletionProtection: {threshold: 2}}
    status:
      uniqueId: edc58d5569955a1589c98edb0b168035244439772bc5b721b8861f136ed849e5
      deletionProtection: {latestHeldDeletionAt: "2027-01-08T20:05:58Z"}
      pvcHealth: {acceptedLosses: {kopia/uploads: "2027-01-08T20:01:35.46362279Z"}}
  Repository restic/restic:
    spec: {engine: Restic, backend: {filesystem: {path: /repository, volume: {pvc: {name: restic}}}}}
    status: {uniqueId: be7c2b2182714de8a6f9e4ab5d37eec63403a8c97ece297237dd8b160af2d98a}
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
    spec: {policyRef: {name: wiki}, schedule: {cron: "H 7 * * *", timezone: UTC, jitter: 5m}}
  Snapshot kopia/wiki-1:
    spec: {pin: true, description: Before the launch}
    status:
      phase: Succeeded
      origin: manual
      pinned: true
      snapshot: {kopiaSnapshotID: 52dde93246568d6b56331feccc2e0acc}
      stats: {sizeBytes: 27}
  Snapshot kopia/orders-2:
    status: {phase: Succeeded, stats: {changedDatabase: orders.db}}
  Snapshot kopia/logs-3:
    status:
      deletion: {deletedBy: {user: holdfast-admin, kind: Snapshot, name: logs-3, time: "2027-01-08T20:05:58Z"}}
  Snapshot kopia/kopia-4426282f-53f8d9c2737d:
    status: {phase: Discovered, origin: discovered, unmanaged: NoPolicy, stats: {sizeBytes: 262152}}
  Snapshot restic/logs-scheduled-20270108200406:
    status: {phase: Succeeded, origin: scheduled}
  DeletedSnapshot kopia/logs-2-acad6c09:
    spec:
      cause: External
      expiresAt: "2027-01-15T20:05:44Z"
      snapshot:
        name: logs-2
        policy: logs
        pvc: logs
        deletedBy: {user: holdfast-admin, kind: Snapshot, name: logs-2, time: "2027-01-08T20:05:34Z"}
  Restore kopia/wiki-rollback-270108-195935937-0:
    status: {phase: Completed, resolved: {kopiaSnapshotID: c2169fc37f509cc008017083ec4270f6}}
  Restore kopia/shop-restore-test:
    spec: {source: {fromPolicy: {name: shop}}}
    status: {test: {lastPassed: {durationSeconds: 9, endTime: "2027-01-08T20:04:42.178876258Z"}}}
  Artifact snapshot-76e65d3391848f3b:
    spec: {namespace: kopia, recordedFor: {name: photos-1}}
    status: {state: Attributed, sizeBytes: 1262}
  Artifact snapshot-491bdf5ccb1cd056:
    spec: {namespace: restic, recordedFor: {name: notes-1}}
    status: {state: Retained, reason: SnapshotRetained, sizeBytes: 1191}
  Artifact etcd-e956077c8024e883:
    spec: {namespace: cozystack, baseUri: "s3://archive", key: cozystack/db/monday.db}
    status: {state: Released, reason: NoLongerListed, listing: {consecutiveMisses: 2}}
  Artifact etcd-4945b7f0918d094a:
    spec: {recordedFor: {name: tuesday, reportedBytes: 20000}}
    status: {state: Retained, reason: RetainedByDriver, sizeBytes: 20000}
  Artifact etcd-f11dcde9e6a6dd14:
    status: {state: Attributed, backups: [{name: wednesday}], sizeBytes: 300000}
  Artifact da583f8c-8099-4f37-babc-beb51839abce:
    spec: {job: {name: thursday}}
    status: {state: InFlight}
  BackupStore archive:
    spec: {bucket: archive, layout: {path: "{namespace}/{application}/{artifact...}"}}
    status: {lastCompleteListing: {bytes: 320000, objects: 2}}

annotations:
  PersistentVolumeClaim kopia/wiki:
    provenance:
      lineage: {id: cb66bab1-ae4f-488d-a25f-05eabdafd053, beganAt: "2027-01-08T19:58:48Z"}
      restored: {backupStartedAt: "2027-01-08T19:59:32.591093208Z", bytes: 27}
    overdue-clocks: [{policy: wiki, repository: kopia, overdueAt: "2027-01-10T07:42:35Z"}]
    scheduled-backups: {policy: wiki, mount: {workload: wiki, image: busybox, path: /data}}
  SnapshotPolicy kopia/shop:
    restore-test-settings: &test
      script: grep -q dumped /data/dump
      container: shop
      pods: [{containers: [{image: "busybox:1.37"}], volumes: [{persistentVolumeClaim: {claimName: shop}}]}]
  Lease holdfast-system/holdfast-deletion-queue-18baa38098368385c59a1546de514f2f:
    mass-deletion-hold: {heldUntil: "2027-01-08T20:05:58Z", thresholds: {kopia: 2}}
  Lease holdfast-system/holdfast-deletion-queue-b3cdf4efa94cbf56f2c1af28d843b0ab:
    mass-deletion-hold: {heldUntil: "2027-01-08T20:04:47Z", thresholds: {restic: 2}}

configMaps:
  journal:
    5252d9095ec9cb796de160e4a14da3c0: {policy: Retain, pinned: false}
    4426282f16825f44e8f40d12d4922c22: {policy: Delete, policyUid: 7c2c0061-5a98-4dea-819a-5a811094a543}
  repositories: [{name: kopia, writable: true, listing: Complete}]

tags:
  kopia:
    wiki-1: &wiki-1
      cluster: 8ca86d33-0069-4667-a719-7e0473cfee6b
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
        schedules: [{cron: "H 7 * * *", timezone: UTC, jitter: 5m}]
        retention: {keepLatest: 2}
        files: {ignoreRules: ["*.tmp"]}
        copyMethod: Direct
    wiki-rollback-270108-195935937-0-safety:
      source: wiki@kopia:/pvc/wiki
      snapshotUid: d9d03be0-50b3-4996-8e7b-05b5b81157ef
      pinned: false
      fileMetadata: none
      metadata: {safety: true}
    uploads-3:
      metadata: {provenance: {policy: uploads, acceptedBefore: "2027-01-08T20:01:35.46362279Z"}}
    # Both values come from pins. The tag names the object b93ee9bc.
    orders-2:
      pinned: false
      metadata: {changedDatabase: orders.db}
      fileMetadata: '{"bytes":87,"changesListings":false,"digest":"nUcN5XE+wl6WLntExnusQt9dBXiftn16oefrOY0/ne4=","object":"32292dccfc8f968ac4b531766b7476eb"}'
    disk-1:
      metadata:
        dataTime: "2027-01-08T20:04:13Z"
        read: {copiedAfter: "2027-01-08T20:04:13Z"}
        volume: {volumeMode: Block, capacity: 4Mi}
    shop-2:
      protection: {copyMethod: Snapshot, hooks: *hooks, test: *test}
  restic:
    wiki-1: *wiki-1
    wiki-rollback-270108-195922322-0-safety:
      source: wiki@restic:/pvc/wiki
      snapshotUid: d008a90b-0a8f-4bc6-bafb-848e1aa66ebd
      pinned: false
      metadata: {safety: true}
    orders-2:
      metadata: {changedDatabase: orders.db}
    disk-1:
      metadata: {volume: {volumeMode: Block, capacity: 4Mi}}

results:
  kopia/snapshot-backup:
    result:
      backedUp:
        taken: 1
        first:
          snapshotId: 01dc82c352b26c7d6db191315e01b61e
          sizeBytes: 7
          bytesNew: 417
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
        - connected, unique id be7c2b2182714de8a6f9e4ab5d37eec63403a8c97ece297237dd8b160af2d98a
        - >-
          details: the backup failed: /data/holdfast-8ca86d33-0069-4667-a719-7e0473cfee6b/unreadable: Permission denied (os error 13).
          No backup was saved. Check that the source volume is mounted and readable b
  kopia/snapshot-pin:
    result: {pinned: {snapshotId: 52dde93246568d6b56331feccc2e0acc, pinned: true}}
  restic/snapshot-delete-batch:
    result: {batch: {resultCodes: D}}
  restic/restore:
    result: {restore: {restored: {files: 2, bytes: 27}}}

# After the operator has read the results of the Jobs logs-5, and scanned the repositories. The usage is the recorded
# one plus those two backups. photos-1 stays because of its exemption, orders-1 because orders-2 is doubtful, and uploads
# has an accepted loss. No metadata snapshot is listed.
outcome:
  kopia:
    backups:
      disk-1: Succeeded
      logs-3: Deleting held, deleted by holdfast-admin
      logs-4: Deleting held, deleted by holdfast-admin
      logs-5: Succeeded
      logs-scheduled-20270108200505: Succeeded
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
      wiki-rollback-270108-195935937-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-15T20:05:44Z, deleted by holdfast-admin
      photos-2: Routine until 2027-01-09T20:01:26Z
    passedTests:
      shop-restore-test: "2027-01-08T20:04:42.178876258Z"
    health:
      disk: {lastGood: disk-1, problems: []}
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: kopia-4426282f-53f8d9c2737d, problems: [SourceShrank]}
      orders: {lastGood: orders-1, problems: [DatabaseChanged]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      share: {lastGood: share-2, problems: [BackupFailed]}
      shop: {lastGood: shop-2, problems: []}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 24
    usage: {count: "23", size: "18877", attributed: 16828, retained: 2049, binned: 838, safety: 552}
  restic:
    backups:
      disk-1: Succeeded
      logs-3: Deleting held, deleted by holdfast-admin
      logs-4: Deleting held, deleted by holdfast-admin
      logs-5: Succeeded
      logs-scheduled-20270108200406: Succeeded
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
      wiki-rollback-270108-195922322-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-15T20:04:46Z, deleted by holdfast-admin
      photos-2: Routine until 2027-01-09T20:01:14Z
    health:
      disk: {lastGood: disk-1, problems: []}
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: restic-61bbeb59-589d49673fe1, problems: [SourceShrank]}
      orders: {lastGood: orders-1, problems: [DatabaseChanged]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      share: {lastGood: share-2, problems: [BackupFailed]}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 22
    usage: {count: "21", size: "25947", attributed: 21927, retained: 4020, binned: 1885, safety: 1441}
  cozystack: {count: "2", size: "320000", attributed: 300000, retained: 20000, binned: 0, safety: 0}

# After the policy notes is created again, with keepLatest: 1.
adopted:
  backups: {notes-1: Succeeded, notes-2: Succeeded retained}
  health: {notes: {problems: [SourceShrank]}}

rewritten:
  acceptances:
    objectUid: a7c92987-2861-440f-8dfe-847c1ff2f2c9
    pvcs: {kopia/uploads: "2027-01-08T20:01:35.46362279Z"}
  ledger: {records: 54, artifacts: 53, unwritten: 0}

deletions:
  kopia:
    - confirmedAt: "2027-01-08T20:05:33.908809092Z"
      entry:
        namespace: kopia
        name: logs-1-95683e1c
        snapshot: d59d2eaf31cd8e34ea90439ebf1452da
        source: {username: logs, hostname: kopia, path: /pvc/logs}
        startTime: "2027-01-08T20:04:54.961512051Z"
  restic:
    - confirmedAt: "2027-01-08T20:04:36.322935721Z"
      entry: {snapshot: 32537ea359d4fbad5d67ce293071c939158fff77415220b11ca6c7bc7637dcc5}
  replication: {deleteExtra: {deleted: [f4cf0e48f1ad]}}

# The Kopia snapshots that maintenance deletes: the metadata of orders-2 from before its correction.
unneededSnapshots: 1

# By Snapshot and path: the mode, the contents and the other metadata.
files:
  kopia:
    wiki-1: &wiki-1-files
      state: 644 wiki-1
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    wiki-rollback-270108-195935937-0-safety: &safety-files
      state: 644 overwritten
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    photos-1: &photos-1-files
      state: 644 photos-1
      album: 644 692 bytes, SHA-256 b7703f7bd998bf1b
    kopia-4426282f-53f8d9c2737d: &notes-1-files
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
    orders-2: &orders-2-files
      state: 644 orders-2
      orders.db: 644 4096 bytes, SHA-256 ed2d7d8765ab7476
      lock: 644, 2 names
      link: 644, 2 names
    disk-1: &disk-1-files
      device: 600 4194304 bytes, SHA-256 489b567c42419a7a
    shop-2: {dump: 644 dumped}
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
  restic:
    wiki-1: *wiki-1-files
    wiki-rollback-270108-195922322-0-safety: *safety-files
    photos-1: *photos-1-files
    restic-61bbeb59-589d49673fe1: *notes-1-files
    share-2: *share-2-files
    orders-2: *orders-2-files
    disk-1: *disk-1-files
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
