# The cases of `cargo xtask drill nfs`. dev/crates/nfs-drill/src/cases.rs describes the format, and functions.sh has
# the commands and variables of the scripts.

objects:
  namespaces/shop:
    metadata: {annotations: {kopiur.home-operations.com/privileged-movers: "true"}}
  secrets/password:
    data: {KOPIA_PASSWORD: cGFzc3dvcmQ=}
  persistentvolumeclaims/data: &claim
    spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
  persistentvolumeclaims/repository: *claim
  deployments/app:
    spec:
      replicas: 0
      selector: {matchLabels: {app: app}}
      template:
        metadata: {labels: {app: app}}
        spec:
          containers: [{name: app, image: app, volumeMounts: [{name: data, mountPath: /data}]}]
          volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]

defaults:
  repositories:
    with:
      spec:
        backend: {filesystem: {path: /, volume: {nfs: {server: nas, path: /repository}}}}
        encryption: {passwordSecretRef: {name: password, key: KOPIA_PASSWORD}}
        create: {enabled: true}
        maintenance: {enabled: false}
    status: {phase: Ready}
  snapshotpolicies:
    with:
      spec: {repository: {name: nas}, copyMethod: Direct, sources: [{pvc: {name: data}}]}
  snapshots:
    with:
      spec: {policyRef: {name: app}}
    status: {phase: Succeeded}
  restores:
    with:
      spec: {source: {snapshotRef: {name: first}}}
    status: {phase: Completed}
  maintenances:
    with:
      metadata:
        annotations:
          kopiur.home-operations.com/run-requested: "2026-01-01T00:00:00Z"
          kopiur.home-operations.com/run-mode: full
      spec: {repository: {name: nas}}
    status: {manualRun: {succeeded: true}}

cases:
  # The server ignores the supplemental group of the restore, lists an ACL on every file, and shows its snapshots.
  - name: one-user-rolls-back-only-changed-files
    repository: root_squash
    volume: root_squash
    steps:
      - &one-user
        apply: deployments/app
        with: {spec: {template: {spec: {securityContext: {runAsUser: 1000, runAsGroup: 1000}}}}}
      - apply: repositories/nas
      - apply: snapshotpolicies/app
      - run: mkdir -p .snapshot/hourly; write 1000 600 changed same .snapshot/hourly/old; remember original
      - {apply: snapshots/first, lacks: does not preserve}
      - run: write 1000 600 changed extra; stat -c '%i %w' same >/run/$CASE.inode
      - apply: snapshots/safety
        with:
          metadata:
            labels: {kopiur.home-operations.com/rollback: run}
            annotations: {kopiur.home-operations.com/safety-backup: "true"}
      - apply: restores/rollback
        with:
          metadata:
            labels: {kopiur.home-operations.com/rollback: run}
            annotations: {kopiur.home-operations.com/safety-repository: '{"name": "nas"}'}
          spec: &rollback {target: {pvcRef: {name: data}}, options: {enableFileDeletion: true}}
        status: {phase: Completed, user: {uid: 1000, gid: 1000}}
      - run: compare original $data; stat -c '%i %w' same | diff /run/$CASE.inode -

  - name: one-user-reads-a-repository-that-only-its-group-may-enter
    repository: root_squash
    volume: root_squash
    steps:
      - run: chown 65532:65532 $repository; chmod 770 $repository; write 1000 600 file; remember original
      - *one-user
      - apply: repositories/nas
      - apply: snapshotpolicies/app
      - apply: snapshots/first
      - &into-new-pvc {apply: restores/new, with: {spec: {target: {pvc: {name: new}}}}}
      - run: compare original $new

  - name: one-user-on-smb
    repository: smb
    volume: smb
    steps: &storage-with-one-owner
      - *one-user
      - &repository-on-pvc
        apply: repositories/nas
        with: {spec: {backend: {filesystem: {volume: {nfs: null, pvc: {name: repository}}}}}}
      - apply: snapshotpolicies/app
      - run: write 65534 644 file
      - apply: snapshots/first
      - apply: restores/new
        with: {spec: {target: {pvc: {name: new}}, mover: {privilegedMode: false}}}
      - run: cmp file $new/file; can_write 1000 $new file
      # Root cannot change an owner here, and need not.
      - run: write 65534 644 file
      - apply: restores/as-root
        with: {spec: {<<: *rollback, mover: {privilegedMode: true}}}
      - run: test "$(cat file)" = 'a line of file'; can_write 1000 $data file

  - name: names-that-differ-only-in-case-on-smb
    engines: [Restic]
    repository: local
    volume: smb
    steps:
      - *one-user
      - apply: repositories/nas
      - apply: snapshotpolicies/app
      - run: write 65534 644 file
      - apply: snapshots/first
      - run: mv file FILE; write 65534 644 FILE
      - apply: restores/overwrite
        with: {spec: {target: {pvcRef: {name: data}}, options: {overwriteFiles: true}}}
      - run: test "$(cat ./*)" = 'a line of file'; mv ./* File
      - {apply: restores/rollback, with: {spec: *rollback}}
      - run: test "$(ls)" = file; write 65534 644 FILE
      - apply: snapshots/both
      - run: write 65534 644 extra; remember changed
      - apply: restores/merged
        with: {spec: {<<: *rollback, source: {snapshotRef: {name: both}}}}
        status: {phase: Failed, targetUnchanged: true}
        says: case-sensitive
      - run: compare changed $data

  - name: one-user-on-all-squash
    engines: [Kopia]
    repository: all_squash
    volume: all_squash
    steps: *storage-with-one-owner

  - name: one-user-on-all-squash-with-nfs-3
    engines: [Restic]
    repository: all_squash_v3
    volume: all_squash_v3
    steps: *storage-with-one-owner

  - name: root-keeps-its-rights
    repository: no_root_squash
    volume: no_root_squash
    steps: &root-is-exact
      - apply: repositories/nas
      - apply: snapshotpolicies/app
        with: {spec: {mover: {securityContext: {runAsUser: 0, runAsGroup: 0}}}}
      - &private-files
        run: install -d -o 999 -g 999 -m 700 db; write 999 600 db/table; write 0 600 key; remember original
      - apply: snapshots/first
      - *into-new-pvc
      - run: compare original $new; test -z "$(find $repository -mindepth 1 ! -gid 65532)"
      - apply: maintenances/nas

  - name: root-keeps-its-rights-if-the-repository-squashes-it
    engines: [Kopia]
    repository: root_squash
    volume: no_root_squash
    steps: *root-is-exact

  - name: root-uses-a-private-repository-for-a-local-volume
    engines: [Kopia]
    repository: root_squash
    volume: local
    steps:
      - &repository-of-user-568
        apply: repositories/nas
        with: {spec: {moverDefaults: {securityContext: {runAsUser: 568, runAsGroup: 568}}}}
      - &private-repository {run: 'chown 568:568 $repository; chmod -R go= $repository'}
      - &privileged {apply: snapshotpolicies/app, with: {spec: {mover: {privilegedMode: true}}}}
      - *private-files
      - apply: snapshots/first
      - *into-new-pvc
      - run: compare original $new; test -z "$(find $repository ! -uid 568)"

  - name: root-explains-a-private-repository-for-an-nfs-volume
    engines: [Kopia]
    repository: root_squash
    volume: no_root_squash
    steps:
      - *repository-of-user-568
      - *private-repository
      - *privileged
      - *private-files
      - {apply: snapshots/refused, status: {phase: Failed}, says: 'chgrp -R 568 . && chmod -R g+rwX .'}
      - run: cd $repository; chgrp -R 568 . && chmod -R g+rwX .
      - apply: snapshots/first
      - run: chown -R 568 $repository; chmod -R go= $repository
      - apply: restores/refused
        with: {spec: {target: {pvc: {name: refused}}}}
        status: &refused {phase: Failed, targetUnchanged: true}
        says: chmod -R a+rX .
      - run: test -z "$(ls -A $new)"; cd $repository; chmod -R a+rX .
      - *into-new-pvc
      - run: compare original $new

  - name: squashed-root-works-as-the-user-of-the-repository
    engines: [Restic]
    repository: root_squash
    volume: root_squash
    steps:
      - *repository-of-user-568
      - *privileged
      - run: write 568 600 file; remember original
      - apply: snapshots/first
      - *into-new-pvc
      - run: compare original $new

  # The application starts as root and changes its user.
  - name: squashed-root-is-refused-with-remedies-that-work
    repository: root_squash
    volume: root_squash
    steps:
      - apply: repositories/nas
      - *privileged
      - run: write 1000 644 file; remember original
      - apply: snapshots/first
      - run: write 1000 644 file extra; remember changed
      - {apply: restores/check, with: {spec: {<<: *rollback, dryRun: true}}, status: *refused, says: --user 1000}
      - {apply: restores/rollback, with: {spec: *rollback}, status: *refused, says: --user 1000}
      - {<<: *into-new-pvc, status: *refused, says: --user 1000}
      - run: compare changed $data; test -z "$(ls -A $new)"
      - apply: restores/as-user
        with: {spec: {<<: *rollback, mover: {securityContext: {runAsUser: 1000}}}}
      - run: compare original $data; can_write 1000 $data file; write 1000 600 private
      - apply: snapshots/refused
        status: {phase: Failed}
        says: 'privilegedMode: false and spec.mover.securityContext.runAsUser: 1000'
      - apply: snapshotpolicies/app
        with: {spec: {mover: {privilegedMode: false, securityContext: {runAsUser: 1000}}}}
      - apply: snapshots/as-user

  # The application stays root, and its files come from storage that does not squash it.
  - name: another-user-does-not-take-the-files-of-squashed-root
    engines: [Restic]
    repository: local
    volume: root_squash
    steps:
      - {apply: storageclasses/nfs, with: {provisioner: example.com/nfs}}
      - apply: repositories/nas
      - apply: snapshotpolicies/app
      - run: write 0 644 file
      - apply: snapshots/first
      - apply: restores/refused
        with: {spec: {target: {pvc: {name: refused, storageClassName: nfs}}, mover: {privilegedMode: false}}}
        status: *refused
        says: --privileged
      - run: test -z "$(ls -A $new)"
      - apply: restores/as-root
        with: {spec: {target: {pvc: {name: new, storageClassName: nfs}}, mover: {privilegedMode: true}}}
      - run: cmp file $new/file; can_write 0 $new file
