# What this version must read from the recording in the directory 1. The tests are in dev/crates/formats.
#
# The sections up to `results` have a selection of each record's values. The tests also check that no other key is lost.

objects:
  ClusterRepository kopia:
    spec: {engine: Kopia, deletionProtection: {threshold: 2}}
    status:
      uniqueId: 341bfd3eca2378bda627a6925c58ee097701be5457614d2d73109b85637e1e50
      deletionProtection: {latestHeldDeletionAt: "2027-01-05T16:12:34Z"}
      pvcHealth: {acceptedLosses: {kopia/uploads: "2027-01-05T16:10:15.033118801Z"}}
  Repository restic/restic:
    spec: {engine: Restic, backend: {filesystem: {path: /repository, volume: {pvc: {name: restic}}}}}
    status: {uniqueId: f0f32b5909d91635edddd3c114b5777cf5904bee974a78933cace38d64b6fe65}
  SnapshotPolicy kopia/photos:
    spec: {retention: {keepLatest: 1}, copyMethod: Direct}
    status: {resolved: {identity: {username: photos, hostname: kopia}, sourcePath: /pvc/photos}}
  SnapshotSchedule kopia/wiki:
    spec: {policyRef: {name: wiki}, schedule: {cron: "H 4 * * *", timezone: UTC, jitter: 5m}}
  Snapshot kopia/wiki-1:
    spec: {pin: true, description: Before the launch}
    status:
      phase: Succeeded
      origin: manual
      pinned: true
      snapshot: {kopiaSnapshotID: 51d7a5bbd1fe2fd87b79a72438f694e7}
      stats: {sizeBytes: 27}
  Snapshot kopia/kopia-cd0492e0-14af7bf3df44:
    status: {phase: Discovered, origin: discovered, unmanaged: NoPolicy, stats: {sizeBytes: 262152}}
  Snapshot restic/logs-scheduled-20270105161503:
    status: {phase: Succeeded, origin: scheduled}
  DeletedSnapshot kopia/logs-2-de3cd22b:
    spec: {cause: External, expiresAt: "2027-01-12T16:12:25Z", snapshot: {name: logs-2, policy: logs, pvc: logs}}
  Restore kopia/wiki-rollback-270105-160920336-0:
    status: {phase: Completed, resolved: {kopiaSnapshotID: 822b61c10b2f4abcba719c8e19cf2b24}}
  Artifact snapshot-caff3aa8929f6768:
    spec: {namespace: kopia, recordedFor: {name: photos-1}}
    status: {state: Attributed, sizeBytes: 1249}
  Artifact snapshot-8335eb46e6528b87:
    spec: {namespace: restic, recordedFor: {name: notes-1}}
    status: {state: Retained, reason: SnapshotRetained, sizeBytes: 1207}

annotations:
  PersistentVolumeClaim kopia/wiki:
    provenance:
      lineage: {id: 63c4c991-dd1d-4790-8cfb-239900aa2947, beganAt: "2027-01-05T16:09:09Z"}
      restored: {backupStartedAt: "2027-01-05T16:09:19.927715851Z", bytes: 27}
    overdue-clocks: [{policy: wiki, repository: kopia, overdueAt: "2027-01-07T04:46:21Z"}]
    scheduled-backups: {policy: wiki, mount: {workload: wiki, image: wiki, path: /data}}
  Lease holdfast-system/holdfast-deletion-queue-9f249731b5ab23a262fc0cf3c49c7a20:
    mass-deletion-hold: {heldUntil: "2027-01-05T16:12:34Z", thresholds: {kopia: 2}}
  Lease holdfast-system/holdfast-deletion-queue-fcf2b040805375c07c33c412890b7e73:
    mass-deletion-hold: {heldUntil: "2027-01-05T16:15:39Z", thresholds: {restic: 2}}

configMaps:
  journal:
    1ef55929b1aff072cdeceee8b1b32d2f: {policy: Retain, pinned: false, fingerprint: bbd9e62a569add18}
    cd0492e0dd5d5dcd8e75d239e40a9bc8: {policy: Delete, policyUid: 7202e05a-960d-48dd-8350-c6feffb3df9d}
  repositories: [{name: kopia, writable: true, listing: Complete}]

tags:
  kopia:
    wiki-1: &wiki-1
      cluster: 02f47319-64aa-482b-bc0e-c9c63da4815c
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
        schedules: [{cron: "H 4 * * *", timezone: UTC, jitter: 5m}]
        retention: {keepLatest: 2}
        files: {ignoreRules: ["*.tmp"]}
        copyMethod: Direct
    wiki-rollback-270105-160920336-0-safety:
      source: wiki@kopia:/pvc/wiki
      snapshotUid: e628b429-7026-404a-a6a2-27683ac229f9
      pinned: false
      metadata: {safety: true}
    uploads-3:
      metadata: {provenance: {policy: uploads, acceptedBefore: "2027-01-05T16:10:15.033118801Z"}}
    notes-1:
      omitted: hard links, whose files are stored as separate copies (2, such as database)
  restic:
    wiki-1: *wiki-1
    wiki-rollback-270105-161247542-0-safety:
      source: wiki@restic:/pvc/wiki
      snapshotUid: f9312795-88db-48f3-bb8d-9eb5595702bf
      pinned: false
      metadata: {safety: true}

results:
  kopia/snapshot-backup:
    result: {backedUp: {taken: 1, first: {snapshotId: b9a01d0fad2e5b61609d0bd09131707e, sizeBytes: 7, bytesNew: 410}}}
  kopia/snapshot-pin:
    result: {pinned: {snapshotId: 51d7a5bbd1fe2fd87b79a72438f694e7, pinned: true}}
  restic/snapshot-delete-batch:
    result: {batch: {resultCodes: D}}
  restic/restore:
    result: {restore: {restored: {files: 2, bytes: 27}}}

# After the operator has read the results of the Jobs logs-5, and scanned the repositories. The usage is the recorded
# one plus those two backups. photos-1 stays because of its exemption, and uploads has an accepted loss.
outcome:
  kopia:
    backups:
      logs-3: Deleting held
      logs-4: Deleting held
      logs-5: Succeeded
      logs-scheduled-20270105161148: Succeeded
      notes-1: Discovered retained
      notes-2: Discovered retained
      photos-1: Succeeded
      photos-3: Succeeded
      uploads-1: Succeeded
      uploads-2: Succeeded
      uploads-3: Succeeded
      wiki-1: Succeeded pinned
      wiki-2: Succeeded
      wiki-3: Succeeded
      wiki-rollback-270105-160920336-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-12T16:12:25Z
      photos-2: Routine until 2027-01-06T16:10:08Z
    health:
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: kopia-cd0492e0-14af7bf3df44, problems: [SourceShrank]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 17
    usage: {count: "16", size: "9023", attributed: 7203, retained: 1820, binned: 826, safety: 537}
  restic:
    backups:
      logs-3: Deleting held
      logs-4: Deleting held
      logs-5: Succeeded
      logs-scheduled-20270105161503: Succeeded
      notes-1: Discovered retained
      notes-2: Discovered retained
      photos-1: Succeeded
      photos-3: Succeeded
      uploads-1: Succeeded
      uploads-2: Succeeded
      uploads-3: Succeeded
      wiki-1: Succeeded pinned
      wiki-2: Succeeded
      wiki-3: Succeeded
      wiki-rollback-270105-161247542-0-safety: Succeeded safety
    bin:
      logs-2: External until 2027-01-12T16:15:39Z
      photos-2: Routine until 2027-01-06T16:13:29Z
    health:
      logs: {lastGood: logs-5, problems: [SnapshotDeletionHeld]}
      notes: {lastGood: restic-ececd056-ba0a0de6f677, problems: [SourceShrank]}
      photos: {lastGood: photos-1, problems: [SourceShrank]}
      uploads: {lastGood: uploads-3, problems: []}
      wiki: {lastGood: wiki-3, problems: []}
    repository: [Ready, MassDeletionHeld]
    listed: 17
    usage: {count: "16", size: "18117", attributed: 14046, retained: 4071, binned: 1910, safety: 1120}

# After the policy notes is created again, with keepLatest: 1.
adopted:
  backups: {notes-1: Succeeded, notes-2: Succeeded retained}
  health: {notes: {problems: [SourceShrank]}}

rewritten:
  acceptances:
    objectUid: 99a3f4cb-25f9-4a97-ac15-9161a7fa5419
    pvcs: {kopia/uploads: "2027-01-05T16:10:15.033118801Z"}
  ledger: {records: 38, artifacts: 38, unwritten: 0}

deletions:
  kopia:
    - confirmedAt: "2027-01-05T16:12:15.267388775Z"
      entry:
        namespace: kopia
        name: logs-1-bf588e34
        snapshot: 0f6a5828c3d51291908fda5cf7feba51
        source: {username: logs, hostname: kopia, path: /pvc/logs}
        startTime: "2027-01-05T16:11:39.631217139Z"
  restic:
    - confirmedAt: "2027-01-05T16:15:28.760424184Z"
      entry: {snapshot: 4e69f863ffc65bc152136385015ac87abb858ad8a0022df1806b1380482f4a25}
  replication: {deleteExtra: {deleted: ["2187397dab28"]}}

# The Kopia snapshots that maintenance deletes.
unneededSnapshots: 0

# By Snapshot and path: the mode and the contents.
files:
  kopia:
    wiki-1: &wiki-1-files
      state: 644 wiki-1
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    wiki-rollback-270105-160920336-0-safety: &safety-files
      state: 644 overwritten
      pages/home.md: 640 Welcome to the wiki
      index.md: link to pages/home.md
    photos-1: &photos-1-files
      state: 644 photos-1
      album: 644 692 bytes, SHA-256 b7703f7bd998bf1b
    kopia-cd0492e0-14af7bf3df44:
      state: 644 notes-1
      database: 644 131072 bytes, SHA-256 fa43239bcee7b97c
      link: 644 131072 bytes, SHA-256 fa43239bcee7b97c
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
  restic:
    wiki-1: *wiki-1-files
    wiki-rollback-270105-161247542-0-safety: *safety-files
    photos-1: *photos-1-files
    restic-ececd056-ba0a0de6f677:
      state: 644 notes-1
      database: 644 131072 bytes, SHA-256 fa43239bcee7b97c, 2 names
      link: 644 131072 bytes, SHA-256 fa43239bcee7b97c, 2 names
    logs-2: {state: 644 logs-2}
    logs-3: {state: 644 logs-3}
    logs-5: {state: 644 logs-5}
