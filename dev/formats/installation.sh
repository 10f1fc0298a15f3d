#!/bin/bash
# Brings about the installation that `cargo xtask record-format` records, as a user would. The tests in
# dev/crates/formats expect these objects in every recorded format.
#
# Each engine has a namespace with its name, which gets the same backups. The file `state` names the backup that has it.
# STORAGE is the directory for the repositories, and WEBHOOK_URL receives a notification. OPERATOR_PID and RUNNER_PID
# are processes of the rootless cluster.
set -euo pipefail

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

# directory PVC: prints where its files are.
directory() {
  k get pv "$(k get pvc "$1" -o jsonpath='{.spec.volumeName}')" -o jsonpath='{.spec.hostPath.path}'
}

# storage NAMESPACE NAME: creates the PVC NAME for the directory NAME, which several namespaces can share.
storage() {
  mkdir -p "$STORAGE/$2"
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

# policy NAME FIELDS: creates a PVC and its policy. A schedule that ran during the recording would change it.
policy() {
  pvc "$1"
  k apply -f - <<END
apiVersion: $API/v1alpha1
kind: SnapshotPolicy
metadata: {name: $1, annotations: {meta.helm.sh/release-name: shop}}
spec:
  repository: {kind: $kind, name: $engine}
  sources: [{pvc: {name: $1}}]
  copyMethod: Direct
  $2
---
apiVersion: $API/v1alpha1
kind: SnapshotSchedule
metadata: {name: $1}
spec:
  policyRef: {name: $1}
  schedule: {cron: "H $later * * *", timezone: UTC, jitter: 5m}
END
}

# application PVC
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
      containers: [{name: $1, image: "$1:1", volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
END
  k rollout status "deployment/$1" --timeout=5m
}

# backup POLICY NUMBER [FLAG...]
backup() {
  echo "$1-$2" >"$(directory "$1")/state"
  holdfast backup "$1" --name "$1-$2" --timeout 5m "${@:3}"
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
  application wiki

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
  # A backup samples a file of this size, and Kopia omits a hard link. Both have their own tags.
  head -c 128K /dev/zero >"$(directory notes)/database"
  ln "$(directory notes)"/{database,link}
  backup notes 1
  rm "$(directory notes)"/{database,link}
  backup notes 2
  problem notes SourceShrank
  k patch kopiasnap notes-2 --type=merge --patch='{"spec": {"deletionPolicy": "Retain"}}'
  k delete kopiasched,kopiasp notes
  await "$kind/$engine" --for=jsonpath='{.status.catalog.discoveredBackupCount}'=2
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

  k delete kopiasnap logs-1
  local entry
  entry=$(k get deletedsnapshots -o name | grep /logs-1-)
  holdfast purge logs-1 --yes
  await "$entry" --for=delete
  k delete kopiasnap logs-2
  [ "$engine" = restic ] || replication

  k delete kopiasnap logs-3 logs-4 --wait=false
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

maintenance() {
  kubectl annotate maintenances.$API --all -A "$API/run-requested=$(date -u +%FT%TZ)"
  kubectl wait maintenances.$API --all -A --timeout=5m --for=jsonpath='{.status.manualRun.succeeded}'=true
}

# A rollback that was killed while it waited for the application to stop.
unfinished_rollback() {
  application uploads
  k patch "$(k get pods -l app=uploads -o name)" --patch='{"metadata": {"finalizers": ["example.com/wait"]}}'
  kubectl-holdfast --namespace "$engine" rollback uploads-2 --yes &
  local plugin=$!
  await deployment/uploads --for=jsonpath='{.spec.replicas}'=0
  kill -KILL $plugin
}

# is_idle: prints something if each of the operator's Jobs has succeeded.
is_idle() {
  [ -n "$(kubectl get jobs -A -l $API/op --field-selector status.successful=0 -o name)" ] || echo yes
}

# Backup Jobs that finish after the operator has ended, so that only a later version reads their results.
unread_results() {
  eventually is_idle
  # Kubernetes would delete the earlier Jobs within an hour.
  kubectl delete jobs -A -l $API/op --field-selector status.successful=1 --cascade=foreground
  kill -STOP "$RUNNER_PID"
  for engine in kopia restic; do
    backup logs 5 --wait=false
    await kopiasnap/logs-5 --for=jsonpath='{.status.phase}'=Running
  done
  kill -KILL "$OPERATOR_PID"
  kill -CONT "$RUNNER_PID"
  eventually is_idle
}

later=$((($(date -u +%-H) + 12) % 24))
for pair in kopia:ClusterRepository restic:Repository; do
  engine=${pair%:*} kind=${pair#*:}
  repository
  wiki
  photos
  uploads
  notes
  logs
done
maintenance
unfinished_rollback
kubectl-holdfast --namespace holdfast-system notify --confirm-after 0
unread_results
