apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata:
  name: photos-nightly
  namespace: holdfast-example
spec:
  policyRef:
    name: photos
  schedule:
    # H picks a stable minute for this schedule, to spread backups over the hour.
    cron: "H 2 * * *"
    timezone: Europe/Berlin
    jitter: 10m
