# Stands in for the S3 bucket "archive". It serves a listing of its objects, and stores no data.
apiVersion: v1
kind: ConfigMap
metadata: {name: bucket}
data:
  bucket: |
    #!/bin/sh
    # Usage: bucket put KEY BYTES, or bucket delete KEY
    set -eu
    cd /data
    touch objects
    sed -i "\|<Key>$2</Key>|d" objects
    if [ "$1" = put ]; then
      echo "<Contents><Key>$2</Key><Size>$3</Size><LastModified>$(date -u +%FT%TZ)</LastModified></Contents>" >> objects
    fi
    echo "<ListBucketResult><IsTruncated>false</IsTruncated>$(cat objects)</ListBucketResult>" > archive
---
apiVersion: v1
kind: Pod
metadata: {name: bucket, labels: {app: bucket}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: bucket
      image: busybox:1.37
      command: [httpd, -f, -p, "9000", -h, /data]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: script, mountPath: /usr/bin/bucket, subPath: bucket}
  volumes:
    - {name: data, emptyDir: {}}
    - {name: script, configMap: {name: bucket, defaultMode: 0555}}
---
apiVersion: v1
kind: Service
metadata: {name: bucket}
spec:
  selector: {app: bucket}
  ports: [{port: 9000}]
---
apiVersion: v1
kind: Secret
metadata: {name: bucket}
stringData: {AWS_ACCESS_KEY_ID: unchecked, AWS_SECRET_ACCESS_KEY: unchecked}
