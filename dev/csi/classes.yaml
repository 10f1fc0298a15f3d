apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: btrfs.holdfast.test}
spec: {attachRequired: false, fsGroupPolicy: File}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-csi}
provisioner: btrfs.holdfast.test
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-ext4}
provisioner: btrfs.holdfast.test
parameters: {csi.storage.k8s.io/fstype: ext4}
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: holdfast-csi
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: btrfs.holdfast.test
deletionPolicy: Delete
