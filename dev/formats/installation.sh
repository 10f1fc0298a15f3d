#!/bin/bash
# Brings about the installation that `cargo xtask record-format` records, as a user would. The tests in
# dev/crates/formats refer to its objects by name, so add to it, and remove nothing.
#
# Each engine has a namespace with its name, which gets the same backups. The file `state` names the backup that has it.
# STORAGE is the directory for the repositories, SOURCE has the files of the recorded commit, and WEBHOOK_URL receives a
# notification.
set -euo pipefail
hash setfattr setfacl

API=kopiur.home-operations.com

k() { kubectl --namespace "$engine" "$@"; }
holdfast() { kubectl-holdfast --namespace "$engine" "$@"; }
await() { k wait --timeout=5m "$@"; }

# eventually COMMAND...: repeats the command until it prints something.
eventually() {
  for _ in $(seq 300); do
    [ -n "$("$@")" ] && return
    sleep 1
  done
  echo "timed out waiting for: $*" >&2
  return 1
}

# pvc NAME
pvc() {
  k apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, labels: {app: $1}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
END
  await "pvc/$1" --for=jsonpath='{.status.phase}'=Bound
}

# csi_pvc NAME MODE
csi_pvc() {
  k apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Mi}}, storageClassName: holdfast-csi, volumeMode: $2}
END
}

# directory PVC: prints where its files are.
directory() {
  k get pv "$(k get pvc "$1" -o jsonpath='{.spec.volumeName}')" -o jsonpath='{.spec.hostPath.path}'
}

# storage NAMESPACE NAME: creates the PVC NAME for the directory NAME, which several namespaces can share.
storage() {
  install -d -m 777 "$STORAGE/$2"
  kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1-$2}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, hostPath: {path: "$STORAGE/$2"}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $2, namespace: $1}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: $1-$2}
END
}

# policy NAME FIELDS: creates a PVC, and a policy that reads it live.
policy() {
  pvc "$1"
  protect "$1" Direct "$2"
}

# protect PVC METHOD FIELDS: creates a policy. A schedule that ran during the recording would change it.
protect() {
  k apply -f - <<END
apiVersion: $API/v1alpha1
kind: SnapshotPolicy
metadata: {name: $1, annotations: {meta.helm.sh/release-name: shop}}
spec:
  repository: {kind: $kind, name: $engine}
  sources: [{pvc: {name: $1}}]
  copyMethod: $2
  $3
---
apiVersion: $API/v1alpha1
kind: SnapshotSchedule
metadata: {name: $1}
spec:
  policyRef: {name: $1}
  schedule: {cron: "H $later * * *", timezone: UTC, jitter: 5m}
END
}

# application PVC SECONDS: starts an application that takes that long to stop.
application() {
  k apply -f - <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000, supplementalGroups: [3000]}
      terminationGracePeriodSeconds: $2
      containers:
        - {name: $1, image: "busybox:1.37", command: [sleep, "86400"], volumeMounts: [{name: data, mountPath: /data}]}
      volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
END
  k rollout status "deployment/$1" --timeout=5m
}

# backup POLICY NUMBER [FLAG...]
backup() {
  local data
  data=$(directory "$1")
  echo "$1-$2" >"$data/state"
  chown -hR 1000:1000 "$data"
  holdfast backup "$1" --name "$1-$2" --timeout 5m "${@:3}"
}

# delete ARGUMENT...: waits for the audit webhook first, which the operator disables while the machine is slow.
delete() {
  eventually kubectl get validatingwebhookconfiguration holdfast-audit \
    -o jsonpath="{.webhooks[?(@.name=='requests.audit.$API')].name}"
  k delete "$@"
}

# problem POLICY REASON: waits until the policy reports the problem.
problem() {
  eventually k get kopiasp "$1" -o jsonpath="{.status.health.pvcs[*].problems[?(@.reason=='$2')].reason}"
}

repository() {
  local home=$engine extra=
  kubectl create namespace "$engine"
  storage "$engine" "$engine"
  k create secret generic password --from-literal=KOPIA_PASSWORD=format
  k create quota backups --hard=backups.cozystack.io/size=1Gi,backups.cozystack.io/count=100
  if [ "$kind" = ClusterRepository ]; then
    home=holdfast-system
    extra='allowedNamespaces: {all: true}'
    storage $home "$engine"
    kubectl --namespace $home create secret generic password --from-literal=KOPIA_PASSWORD=format
  fi

  k apply -f - <<END
apiVersion: $API/v1alpha1
kind: $kind
metadata: {name: $engine}
spec:
  engine: ${engine^}
  backend: {filesystem: {path: /repository, volume: {pvc: {name: $engine}}}}
  encryption: {passwordSecretRef: {name: password}}
  create: {enabled: true}
  deletionProtection: {threshold: 2}
  $extra
END
  await "$kind/$engine" --for=condition=Ready
}

# A pin, a safety backup and a restore.
wiki() {
  policy wiki $'retention: {keepLatest: 2}\n  files: {ignoreRules: ["*.tmp"]}'
  application wiki 1

  local data
  data=$(directory wiki)
  mkdir "$data/pages"
  echo "Welcome to the wiki" >"$data/pages/home.md"
  chmod 640 "$data/pages/home.md"
  ln -s pages/home.md "$data/index.md"
  backup wiki 1 --pin --description "Before the launch"
  await kopiasnap/wiki-1 --for=jsonpath='{.status.pinned}'=true
  backup wiki 2

  echo overwritten >"$data/state"
  holdfast rollback wiki-2 --yes
  backup wiki 3
  holdfast verify wiki
}

# An open loss, which exempts photos-1 from retention, and a prune in the recycle bin.
photos() {
  policy photos 'retention: {keepLatest: 1}'
  seq 200 >"$(directory photos)/album"
  backup photos 1
  rm "$(directory photos)/album"
  backup photos 2
  backup photos 3
  problem photos SourceShrank
  await kopiasnap/photos-2 --for=delete
}

# An accepted loss.
uploads() {
  policy uploads 'retention: {keepLatest: 3}'
  backup uploads 1
  k delete pvc uploads
  pvc uploads
  backup uploads 2
  problem uploads PvcRecreated
  holdfast accept pvc/uploads
  backup uploads 3
}

# A deleted policy. The journal keeps its exemption of notes-1 and the deletion policy of notes-2.
notes() {
  policy notes $'retention: {keepLatest: 1}\n  compression: {compressor: zstd}'
  # A backup samples a file of this size, and Kopia stores a hard link as metadata. Both have their own tags.
  head -c 128K /dev/zero >"$(directory notes)/database"
  ln "$(directory notes)"/{database,link}
  backup notes 1
  rm "$(directory notes)"/{database,link}
  backup notes 2
  problem notes SourceShrank
  k patch kopiasnap notes-2 --type=merge --patch='{"spec": {"deletionPolicy": "Retain"}}'
  delete kopiasched,kopiasp notes
  await "$kind/$engine" --for=jsonpath='{.status.catalog.discoveredBackupCount}'=2
}

# Each kind of metadata, which is equal in two backups, and a failed backup.
share() {
  policy share 'retention: {keepLatest: 3}'
  local data
  data=$(directory share)
  mkdir "$data/team"
  echo "The plan" >"$data/team/plan"
  ln "$data"/{team/plan,link}
  setfattr --name=user.author --value=alice "$data/team/plan"
  setfacl --modify=user:1001:r "$data/team/plan"
  setfacl --default --modify=group:1002:rx "$data/team"
  mkfifo "$data/pipe"
  echo Latin-1 >"$data/"$'caf\xe9'
  # Kopia stores each of these names under a substitute.
  mkdir "$data/names"
  echo first >"$data/names/"$'\xe8'
  echo second >"$data/names/"$'\xe9'
  echo long >"$data/names/$(printf '\xff%.0s' $(seq 86))"
  echo placeholder >"$data/names/x.kopia-entry"
  echo look-alike >"$data/names/x~holdfast-0123456789abcdef0123456789abcdef"
  backup share 1
  backup share 2

  install -m 0 /dev/null "$data/unreadable"
  backup share 3 --wait=false
  await kopiasnap/share-3 --for=jsonpath='{.status.phase}'=Failed
}

# A good backup, and a doubtful one that lacks its database's log.
orders() {
  policy orders $'retention: {keepLatest: 1}\n  files: {ignoreRules: ["*-wal"]}'
  local data
  data=$(directory orders)
  printf 'SQLite format 3\0' >"$data/orders.db"
  truncate --size=4K "$data/orders.db"
  touch "$data/lock"
  ln "$data"/{lock,link}
  backup orders 1

  head -c 4K /dev/zero >"$data/orders.db-wal"
  backup orders 2
  problem orders DatabaseChanged
}

# A doubtful database that is accepted by name, which the second backup records.
cache() {
  policy cache $'retention: {keepLatest: 2}\n  files: {ignoreRules: ["*-wal"]}'
  local data
  data=$(directory cache)
  printf 'SQLite format 3\0' >"$data/cache.db"
  truncate --size=4K "$data"/cache.db{,-wal}
  backup cache 1
  problem cache DatabaseChanged
  holdfast accept pvc/cache --inconsistent
  backup cache 2
}

# A block volume, read from a VolumeSnapshot.
disk() {
  csi_pvc disk Block
  k run disk --image=busybox:1.37 --restart=Never --overrides='{"spec": {
    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "disk"}}],
    "containers": [{
      "name": "disk", "image": "busybox:1.37", "securityContext": {"runAsUser": 0},
      "volumeDevices": [{"name": "data", "devicePath": "/dev/disk"}],
      "command": ["sh", "-c", "echo disk-1 | dd of=/dev/disk bs=1M seek=2 conv=fsync"]
    }]
  }}'
  await pod/disk --for=jsonpath='{.status.phase}'=Succeeded
  k delete pod disk
  protect disk Snapshot $'retention: {keepLatest: 1}\n  compression: {compressor: zstd}'
  holdfast backup disk --name disk-1 --timeout 5m
}

# Hooks and a restore test, which the second backup records.
shop() {
  csi_pvc shop Filesystem
  application shop 1
  protect shop Snapshot 'retention: {keepLatest: 2}
  hooks:
    beforeSnapshot:
      - workloadExec:
          podSelector: {matchLabels: {app: shop}}
          container: shop
          command: [sh, -c, "echo dumped > /data/dump && sync -f /data"]
          timeout: 2m
    afterSnapshot:
      - workloadExec: {podSelector: {matchLabels: {app: shop}}, command: [rm, /data/dump]}'
  holdfast backup shop --name shop-1 --timeout 5m
  holdfast protect deployment/shop --test 'grep -q dumped /data/dump'
  holdfast backup shop --name shop-2 --timeout 5m
}

# A scheduled backup, a finished deletion, an entry in the recycle bin, and a held deletion.
logs() {
  policy logs 'retention: {keepLatest: 9}'
  for number in 1 2 3 4; do backup logs $number; done
  echo logs-scheduled >"$(directory logs)/state"
  k apply -f - <<END
apiVersion: $API/v1alpha1
kind: SnapshotSchedule
metadata: {name: logs-scheduled}
spec:
  policyRef: {name: logs}
  schedule: {cron: "0 $later * * *", runOnCreate: true}
END
  eventually k get kopiasnap -l $API/origin=scheduled -o name
  await kopiasnap -l $API/origin=scheduled --for=jsonpath='{.status.phase}'=Succeeded

  delete kopiasnap logs-1
  local entry
  entry=$(k get deletedsnapshots -o name | grep /logs-1-)
  holdfast purge logs-1 --yes
  await "$entry" --for=delete
  delete kopiasnap logs-2
  [ "$engine" = restic ] || replication

  delete kopiasnap logs-3 logs-4 --wait=false
  await "$kind/$engine" --for=condition=MassDeletionHeld
  problem logs SnapshotDeletionHeld
}

# An off-site copy, which keeps its own record of deletions.
replication() {
  storage "$engine" copy
  k apply -f - <<END
apiVersion: $API/v1alpha1
kind: RepositoryReplication
metadata: {name: copy, annotations: {$API/run-requested: "$(date -u +%FT%TZ)"}}
spec:
  sourceRef: {kind: $kind, name: $engine}
  destination: {filesystem: {path: /repository, volume: {pvc: {name: copy}}}}
  schedule: {cron: "0 $later * * *"}
  sync: {deleteExtra: true}
END
  await kopiarepl/copy --for=jsonpath='{.status.lastReplicated}'
}

# driver_backup DAY BYTES: does what a tenant of Cozystack and its driver would do.
driver_backup() {
  sed "s/monday/$1/" "$SOURCE/examples/quota/monday-job.yaml" | k create -f -
  k exec bucket -- bucket put "$engine/db/$1.db" "$2"
  sed "s/monday/$1/; s/quota-example/$engine/; s/6442450944/$2/" "$SOURCE/examples/quota/monday-backup.yaml" | k create -f -
  k patch "backupjob/$1" --subresource=status --type=merge --patch='{"status": {"phase": "Succeeded"}}'
}

# list_bucket: requests a listing, and waits for it.
list_bucket() {
  local before
  before=$(k get backupstore/archive -o jsonpath='{.status.lastCompleteListing}')
  sleep 1
  k annotate backupstore/archive --overwrite "ledger.backups.cozystack.io/list-requested-at=$(date -u +%FT%TZ)"
  while [ "$(k get backupstore/archive -o jsonpath='{.status.lastCompleteListing}')" = "$before" ]; do sleep 1; done
}

# Cozystack's backups: one that exists, one whose data has outlived it, one that was pruned, and one that is running.
cozystack() {
  kubectl apply -f "$SOURCE/dev/cozystack/crds"
  kubectl wait -f "$SOURCE/dev/cozystack/crds" --for=condition=Established
  kubectl create namespace "$engine"
  await serviceaccount/default --for=create
  k apply -f "$SOURCE/examples/quota/bucket.yaml"
  k create quota backups --hard=backups.cozystack.io/size=1Gi,backups.cozystack.io/count=100
  await pod/bucket --for=condition=Ready
  await quota/backups --for=jsonpath='{.status.used.backups\.cozystack\.io/size}'=0

  driver_backup monday 1000
  driver_backup tuesday 20000
  driver_backup wednesday 300000
  sed "s/{name: quota-example}/{name: archive}/; s/quota-example/$engine/" "$SOURCE/examples/quota/store.yaml" | k apply -f -
  await backupstore/archive --for=condition=Ready
  await quota/backups --for=jsonpath='{.status.used.backups\.cozystack\.io/count}'=3

  k delete backups.backups.cozystack.io monday tuesday
  k exec bucket -- bucket delete "$engine/db/monday.db"
  list_bucket
  list_bucket
  await quota/backups --for=jsonpath='{.status.used.backups\.cozystack\.io/count}'=2
  sed s/monday/thursday/ "$SOURCE/examples/quota/monday-job.yaml" | k create -f -
}

maintenance() {
  kubectl annotate maintenances.$API --all -A "$API/run-requested=$(date -u +%FT%TZ)"
  kubectl wait maintenances.$API --all -A --timeout=5m --for=jsonpath='{.status.manualRun.succeeded}'=true
}

# A rollback that was killed while it waited for the application to stop.
unfinished_rollback() {
  application uploads 600
  kubectl-holdfast --namespace "$engine" rollback uploads-2 --yes &
  local plugin=$!
  await deployment/uploads --for=jsonpath='{.spec.replicas}'=0
  kill -KILL $plugin
}

# is_idle: prints something if each of the operator's Jobs has finished.
is_idle() {
  local states
  states=$(kubectl get jobs -A -l $API/op -o jsonpath='{range .items[*]}job {.status.conditions[*].type}{"\n"}{end}')
  [ -n "$(grep -vE 'Complete|Failed' <<<"$states")" ] || echo yes
}

# Backup Jobs that finish after the operator has ended, so that only a later version reads their results.
unread_results() {
  eventually is_idle
  # Kubernetes would delete the earlier Jobs within an hour.
  kubectl delete jobs -A -l $API/op --cascade=foreground
  kubectl cordon holdfast
  for engine in kopia restic; do
    backup logs 5 --wait=false
    await kopiasnap/logs-5 --for=jsonpath='{.status.phase}'=Running
  done
  kubectl --namespace holdfast-system delete deployments --all --cascade=foreground
  kubectl uncordon holdfast
  eventually is_idle
}

backups() {
  repository
  wiki
  photos
  uploads
  notes
  share
  orders
  cache
  disk
  [ "$engine" = restic ] || shop
  logs
}

later=$((($(date -u +%-H) + 12) % 24))
kubectl --namespace holdfast-system patch cronjob holdfast-notify --patch='{"spec": {"suspend": true}}'
engine=kopia kind=ClusterRepository backups &
first=$!
engine=restic kind=Repository backups &
second=$!
engine=cozystack cozystack
wait $first
wait $second
maintenance
engine=restic unfinished_rollback
kubectl-holdfast --namespace holdfast-system notify --confirm-after 0
unread_results
