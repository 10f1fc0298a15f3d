# A scheduled backup as Kopiur records it. The repository's unique ID is absent.
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Snapshot
metadata:
  name: photos-$ID
  namespace: media
  labels:
    kopiur.home-operations.com/origin: scheduled
    kopiur.home-operations.com/schedule: photos
    kopiur.home-operations.com/config: photos
  finalizers: [kopiur.home-operations.com/snapshot-cleanup]
  ownerReferences: [{apiVersion: kopiur.home-operations.com/v1alpha1, kind: SnapshotSchedule, name: photos, controller: true}]
spec: {policyRef: {name: photos}, deletionPolicy: Delete, onScheduleDelete: Retain}
status:
  phase: Succeeded
  origin: scheduled
  snapshot: {kopiaSnapshotID: "$ID", identity: {username: photos, hostname: media, sourcePath: /pvc/photos}}
  timing: {startTime: "$START", endTime: "$END", durationSeconds: 0}
  stats: {sizeBytes: 977000, filesNew: 20}
  job: {name: photos-$ID, attempts: 1}
  resolved:
    repository: {kind: ClusterRepository, name: nas}
    sources: [{pvc: media/photos, sourcePath: /pvc/photos}]
    credentialProjection: {enabled: true}
  staged: {copyMethod: Snapshot, volumeSnapshotName: photos-snap, pvcName: photos-src, ready: true}
  cleanup: {credsReapedAt: "$END"}
  logTail: done
  observedGeneration: 1
  conditions: [{type: Ready, status: "True", reason: SnapshotCreated, message: "", lastTransitionTime: "$END"}]
