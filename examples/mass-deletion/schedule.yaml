apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata: {name: yearly}
spec:
  policyRef: {name: shop}
  schedule:
    # Runs when it is created, and not again during the walk-through.
    runOnCreate: true
    cron: "@yearly"
