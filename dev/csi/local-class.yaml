apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-csi-local}
provisioner: btrfs.holdfast.test
parameters: {local: "true"}
volumeBindingMode: WaitForFirstConsumer
