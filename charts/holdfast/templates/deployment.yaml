{{- include "holdfast.validate" . }}
{{- $volumes := .Values.extraVolumes | default list }}
{{- $mounts := .Values.extraVolumeMounts | default list }}
{{- $certManager := eq (((.Values.webhook).tls).mode | default "self") "cert-manager" }}
{{- if $certManager }}
{{- $volumes = append $volumes (dict "name" "holdfast-serving-cert" "secret" (dict "secretName" "holdfast-serving-cert")) }}
{{- $mounts = append $mounts (dict "name" "holdfast-serving-cert" "mountPath" "/etc/holdfast/tls" "readOnly" true) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  replicas: {{ .Values.replicaCount }}
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: operator
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: holdfast-operator
      terminationGracePeriodSeconds: 30
      {{- include "holdfast.podSettings" . | nindent 6 }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "holdfast.selector" . | nindent 20 }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $volumes }}
      volumes:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: operator
          image: {{ .Values.image.operator | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IPS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIPs
            - name: HOLDFAST_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: HOLDFAST_MOVER_IMAGE
              value: {{ .Values.image.mover | quote }}
            - name: HOLDFAST_MOVER_PULL_POLICY
              value: {{ .Values.image.pullPolicy | quote }}
            {{- $pullSecrets := list }}
            {{- range .Values.imagePullSecrets }}
            {{- $pullSecrets = append $pullSecrets .name }}
            {{- end }}
            {{- with $pullSecrets }}
            - name: HOLDFAST_MOVER_PULL_SECRETS
              value: {{ join "," . | quote }}
            {{- end }}
            - name: HOLDFAST_TRUSTED_LEASE_NAMESPACES
              value: {{ prepend .Values.trustedLeaseNamespaces .Release.Namespace | join "," | quote }}
            - name: HOLDFAST_DELETIONS_PAUSED
              value: {{ .Values.deletions.paused | quote }}
            - name: HOLDFAST_RECOVERY_WINDOW
              value: {{ .Values.deletions.recoveryWindow | quote }}
            {{- if include "holdfast.audit" . }}
            - name: HOLDFAST_AUDIT
              value: "true"
            {{- end }}
            - name: HOLDFAST_KOPIA_UI
              value: {{ .Values.features.kopiaUi.enabled | quote }}
            - name: HOLDFAST_CREDENTIAL_PROJECTION
              value: {{ .Values.features.credentialProjection.enabled | quote }}
            {{- if .Values.features.centralMovers.enabled }}
            - name: HOLDFAST_CENTRAL_MOVERS
              value: "true"
            - name: HOLDFAST_CENTRAL_JOBS_PER_NAMESPACE
              value: {{ .Values.features.centralMovers.maxJobsPerNamespace | quote }}
            {{- end }}
            {{- if .Values.features.hooks.enabled }}
            - name: HOLDFAST_HOOK_NAMESPACES
              value: {{ join "," .Values.features.hooks.namespaces | default "*" | quote }}
            {{- end }}
            {{- with .Values.features.workloadIdentity.serviceAccountNames }}
            - name: HOLDFAST_WORKLOAD_IDENTITY_SERVICE_ACCOUNTS
              value: {{ join "," . | quote }}
            {{- end }}
            - name: KOPIUR_MAX_CONCURRENT_DELETE_JOBS
              value: {{ .Values.maxConcurrentDeleteJobs | quote }}
            - name: KOPIUR_LEASE_DURATION_SECONDS
              value: {{ .Values.leaderElection.leaseDurationSeconds | quote }}
            - name: KOPIUR_RENEW_DEADLINE_SECONDS
              value: {{ .Values.leaderElection.renewDeadlineSeconds | quote }}
            - name: KOPIUR_RETRY_PERIOD_SECONDS
              value: {{ .Values.leaderElection.retryPeriodSeconds | quote }}
            - name: HOLDFAST_QUOTA_ACCOUNTING
              value: {{ and .Values.quota.enabled (or .Values.quota.accounting .Values.quota.enforcement) | quote }}
            - name: HOLDFAST_QUOTA_ENFORCEMENT
              value: {{ .Values.quota.enforcement | quote }}
            - name: HOLDFAST_QUOTA_TOUCH_PLANS
              value: {{ .Values.quota.touchPlans | quote }}
            - name: HOLDFAST_QUOTA_FLOOR_DAYS
              value: {{ .Values.quota.floorDays | quote }}
            {{- $groups := list }}
            {{- range .Values.quota.strategies }}
            {{- $groups = append $groups .apiGroup }}
            {{- end }}
            - name: HOLDFAST_QUOTA_STRATEGY_GROUPS
              value: {{ join "," (uniq $groups) | quote }}
            - name: HOLDFAST_ANONYMOUS_METRICS
              value: {{ .Values.monitoring.anonymousMetrics | default false | quote }}
            - name: RUST_LOG
              value: {{ .Values.logging.level | quote }}
            - name: KOPIUR_LOG_FORMAT
              value: {{ .Values.logging.format | quote }}
            {{- with .Values.maxConcurrentJobs }}
            - name: KOPIUR_MAX_CONCURRENT_JOBS
              value: {{ . | quote }}
            {{- end }}
            {{- with .Values.reconcileConcurrency }}
            - name: KOPIUR_RECONCILE_CONCURRENCY
              value: {{ . | quote }}
            {{- end }}
            {{- if not .Values.backup.enabled }}
            - name: HOLDFAST_BACKUP_ENABLED
              value: "false"
            {{- end }}
            {{- if .Values.streamingLists }}
            - name: KOPIUR_STREAMING_LISTS
              value: "true"
            {{- end }}
            {{- if $certManager }}
            - name: HOLDFAST_TLS_DIR
              value: /etc/holdfast/tls
            {{- end }}
            {{- if .Values.openshift }}
            - name: HOLDFAST_OPENSHIFT
              value: "true"
            {{- end }}
            {{- if or .Values.proxy.httpsProxy .Values.proxy.httpProxy }}
            {{- $proxyEnv := include "holdfast.proxyEnv" .Values.proxy | fromYamlArray }}
            {{- toYaml $proxyEnv | nindent 12 }}
            - name: HOLDFAST_MOVER_ENV
              value: {{ toJson $proxyEnv | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $mounts }}
          volumeMounts:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - name: http
              containerPort: 8081
              protocol: TCP
            - name: https
              containerPort: 8443
              protocol: TCP
            - name: webhook
              containerPort: 9443
              protocol: TCP
          startupProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
