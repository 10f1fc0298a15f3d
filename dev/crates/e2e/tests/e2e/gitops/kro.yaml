# An application with two PVCs and its backups. Its Deployment also waits for a database, so kro creates it only after
# the populator has begun to wait for a pod.
apiVersion: kro.run/v1alpha1
kind: ResourceGraphDefinition
metadata:
  name: backed-up-app
spec:
  schema:
    apiVersion: v1alpha1
    kind: BackedUpApp
    spec:
      image: string
      storageClass: string
      volumes: "[]string"
      scheduled: boolean | default=true
      cron: string | default="@yearly"
      onScheduleDelete: string | default="Retain"
  resources:
    - id: policy
      readyWhen: ['${policy.status.conditions.exists(c, c.type == "Ready" && c.status == "True")}']
      template:
        apiVersion: kopiur.home-operations.com/v1alpha1
        kind: SnapshotPolicy
        metadata:
          name: ${schema.metadata.name}
        spec:
          repository: {name: vault}
          copyMethod: Direct
          groupBy: None
          sources:
            - pvcSelector:
                labelSelector:
                  matchLabels:
                    app: ${schema.metadata.name}
          retention: {keepLatest: 100}
    - id: schedule
      includeWhen: ["${schema.spec.scheduled}"]
      readyWhen: ['${schedule.status.conditions.exists(c, c.type == "Ready" && c.status == "True")}']
      template:
        apiVersion: kopiur.home-operations.com/v1alpha1
        kind: SnapshotSchedule
        metadata:
          name: ${schema.metadata.name}
        spec:
          policyRef:
            name: ${policy.metadata.name}
          schedule:
            cron: ${schema.spec.cron}
          deletion:
            onScheduleDelete: ${schema.spec.onScheduleDelete}
    - id: restore
      readyWhen: ['${restore.status.conditions.exists(c, c.type == "Ready" && c.status == "True")}']
      template:
        apiVersion: kopiur.home-operations.com/v1alpha1
        kind: Restore
        metadata:
          name: ${schema.metadata.name}
        spec:
          source:
            fromPolicy:
              name: ${schema.metadata.name}
          target:
            populator: {}
    - id: pvcs
      forEach:
        - volume: ${schema.spec.volumes}
      template:
        apiVersion: v1
        kind: PersistentVolumeClaim
        metadata:
          name: ${schema.metadata.name}-${volume}
          labels:
            app: ${schema.metadata.name}
        spec:
          storageClassName: ${schema.spec.storageClass}
          accessModes: [ReadWriteOnce]
          resources: {requests: {storage: 64Mi}}
          selector: {matchLabels: {holdfast: none}}
          dataSourceRef:
            apiGroup: kopiur.home-operations.com
            kind: Restore
            name: ${restore.metadata.name}
    - id: database
      readyWhen: ["${database.status.phase == 'Running'}"]
      template:
        apiVersion: v1
        kind: Pod
        metadata:
          name: ${schema.metadata.name}-database
        spec:
          terminationGracePeriodSeconds: 1
          securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
          initContainers:
            - name: start
              image: ${schema.spec.image}
              command: [sleep, "10"]
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          containers:
            - name: database
              image: ${schema.spec.image}
              command: [sleep, "99999"]
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    - id: deployment
      readyWhen: ["${deployment.status.availableReplicas > 0}"]
      template:
        apiVersion: apps/v1
        kind: Deployment
        metadata:
          name: ${schema.metadata.name}
        spec:
          replicas: 1
          strategy: {type: Recreate}
          selector:
            matchLabels:
              app: ${schema.metadata.name}
          template:
            metadata:
              labels:
                app: ${schema.metadata.name}
            spec:
              terminationGracePeriodSeconds: 1
              securityContext:
                runAsNonRoot: true
                runAsUser: 1000
                runAsGroup: 1000
                fsGroup: 1000
                seccompProfile: {type: RuntimeDefault}
              containers:
                - name: app
                  image: ${schema.spec.image}
                  command: [sleep, "99999"]
                  securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
                  env:
                    - name: DATABASE
                      value: ${database.status.podIP}
                  volumeMounts: '${pvcs.map(p, {"name": dyn(p.metadata.name), "mountPath": dyn("/volumes/" + p.metadata.name)})}'
              volumes: '${pvcs.map(p, {"name": dyn(p.metadata.name), "persistentVolumeClaim": dyn({"claimName": p.metadata.name})})}'
