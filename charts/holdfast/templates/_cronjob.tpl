{{- /*
A CronJob holdfast-NAME that runs the plugin, with a ServiceAccount that is bound to the ClusterRole of the same name. Takes a list of
the root context, NAME and the schedule. The output ends inside the container, to which the caller adds its command.
*/}}
{{- define "holdfast.pluginCronJob" -}}
{{- $name := index . 1 }}
{{- $schedule := index . 2 }}
{{- with index . 0 -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-{{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-{{ $name }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-{{ $name }}
subjects:
  - kind: ServiceAccount
    name: holdfast-{{ $name }}
    namespace: {{ .Release.Namespace }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-{{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  schedule: {{ $schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      # The next run is the retry, and a pod that cannot start must not block it.
      backoffLimit: 0
      activeDeadlineSeconds: 540
      ttlSecondsAfterFinished: 3600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: holdfast
            app.kubernetes.io/component: {{ $name }}
            {{- with .Values.podLabels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.podAnnotations }}
          annotations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          serviceAccountName: holdfast-{{ $name }}
          restartPolicy: Never
          {{- include "holdfast.podSettings" . | nindent 10 }}
          {{- with (.Values.affinity).nodeAffinity }}
          affinity:
            nodeAffinity:
              {{- toYaml . | nindent 14 }}
          {{- end }}
          containers:
            - name: {{ $name }}
              image: {{ .Values.image.operator | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              resources:
                {{- toYaml .Values.resources | nindent 16 }}
              securityContext:
                {{- toYaml .Values.securityContext | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
{{- end }}
