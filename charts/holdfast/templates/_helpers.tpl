{{- /*
Object names do not depend on the release name: a cluster has only one Holdfast, and the operator refers to them.
*/}}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/component: operator
{{- end }}

{{- /* Makes a version a valid label value. Flux appends `+DIGEST` to the version of a chart from an OCI registry. */}}
{{- define "holdfast.versionLabel" -}}
{{ . | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | include "holdfast.versionLabel" }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/part-of: holdfast
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | include "holdfast.versionLabel" }}
{{- end }}

{{- /* Checks that values.schema.json does not express. */}}
{{- define "holdfast.validate" -}}
{{- if not .Values.image.operator }}
{{- fail "image.operator is required: give the full reference of the operator image, for example registry.example/holdfast-operator:0.1.0" }}
{{- end }}
{{- if not (or .Values.backup.enabled .Values.quota.enabled) }}
{{- fail "backup.enabled and quota.enabled are both false: enable at least one" }}
{{- end }}
{{- if and .Values.quota.enforcement (not .Values.quota.enabled) }}
{{- fail "quota.enforcement requires quota.enabled" }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.image.mover) }}
{{- fail "image.mover is required: give the full reference of the mover image, for example registry.example/holdfast-mover:0.1.0" }}
{{- end }}
{{- if and .Values.features.hooks.enabled (not .Values.admissionPolicies.enabled) }}
{{- fail "features.hooks.enabled would let every author of a SnapshotPolicy run commands in pods: set admissionPolicies.enabled: true, or leave the feature off" }}
{{- end }}
{{- if and .Values.features.kopiaUi.enabled (not .Values.admissionPolicies.enabled) }}
{{- fail "features.kopiaUi.enabled lets the operator write Deployments, Services and Secrets in every namespace, which is safe only with the admission policies: set admissionPolicies.enabled: true, or leave the feature off" }}
{{- end }}
{{- if and .Values.features.credentialProjection.enabled (not .Values.admissionPolicies.enabled) }}
{{- fail "features.credentialProjection.enabled lets the operator write Secrets in every namespace, which is safe only with the admission policies: set admissionPolicies.enabled: true, or leave the feature off" }}
{{- end }}
{{- if and .Values.features.centralMovers.enabled (not .Values.admissionPolicies.enabled) }}
{{- fail "features.centralMovers.enabled separates tenants only with the admission policies: set admissionPolicies.enabled: true, or leave the feature off" }}
{{- end }}
{{- if .Values.autoProtect.repository }}
{{- if not .Values.backup.enabled }}
{{- fail "autoProtect requires backup.enabled" }}
{{- end }}
{{- if not (kindIs "map" .Values.autoProtect.namespaceSelector) }}
{{- fail "autoProtect.namespaceSelector is required: give a label selector, or select all namespaces but those of the system with --set-json 'autoProtect.namespaceSelector={}'" }}
{{- end }}
{{- end }}
{{- range $name, $url := omit .Values.proxy "noProxy" }}
{{- if contains "@" $url }}
{{- fail (printf "proxy.%s contains credentials, which every tenant could read in its Jobs: remove them, and put the complete URL in the Secret holdfast-proxy (see docs/networks.md)" $name) }}
{{- end }}
{{- if and $url (not (regexMatch "^https?://[^/ ]+/?$" $url)) }}
{{- fail (printf "proxy.%s is not the URL of an HTTP proxy: use the form http://HOST:PORT" $name) }}
{{- end }}
{{- end }}
{{- with .Values.leaderElection }}
{{- if ge (int .renewDeadlineSeconds) (int .leaseDurationSeconds) }}
{{- fail "leaderElection.renewDeadlineSeconds must be less than leaderElection.leaseDurationSeconds: otherwise two leaders could write at once" }}
{{- end }}
{{- if ge (mul 2 (int .retryPeriodSeconds)) (int .renewDeadlineSeconds) }}
{{- fail "leaderElection.retryPeriodSeconds must be less than half of leaderElection.renewDeadlineSeconds: otherwise one slow request makes the leader lose its Lease" }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
The proxy variables of the operator and the movers. Their HTTP clients prefer the uppercase names, so the Secret wins
in the namespaces that have it. Workload identity uses the link-local addresses and fd00:ec2::23.
*/}}
{{- define "holdfast.proxyEnv" -}}
{{- range $name, $url := dict "https_proxy" .httpsProxy "http_proxy" .httpProxy }}
{{- if $url }}
- name: {{ $name }}
  value: {{ $url | quote }}
{{- end }}
- name: {{ upper $name }}
  valueFrom:
    secretKeyRef: {name: holdfast-proxy, key: {{ upper $name }}, optional: true}
{{- end }}
- name: no_proxy
  value: {{ list "localhost,127.0.0.1,::1,.svc,.cluster.local,169.254.0.0/16,fd00:ec2::23" .noProxy | compact | join "," | quote }}
{{- end }}

{{- /* The pod settings that the operator and the CronJobs share. */}}
{{- define "holdfast.podSettings" -}}
enableServiceLinks: false
securityContext:
  {{- if .Values.openshift }}
  {{- omit .Values.podSecurityContext "runAsUser" "runAsGroup" "fsGroup" | toYaml | nindent 2 }}
  {{- else }}
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
  {{- end }}
{{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with index $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The operator's username. */}}
{{- define "holdfast.operatorUser" -}}
system:serviceaccount:{{ .Release.Namespace }}:holdfast-operator
{{- end }}

{{- /* Cluster-wide binding of an admission policy. Takes a list of the root context and the policy name. */}}
{{- define "holdfast.binding" -}}
{{- $root := index . 0 }}
{{- $name := index . 1 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "holdfast.labels" $root | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}

{{- /* rbac.pluginUsers as YAML, or nothing if the list is empty. `helm upgrade --reuse-values` can leave the value unset. */}}
{{- define "holdfast.pluginUsers" -}}
{{- $everyone := dict "apiGroup" "rbac.authorization.k8s.io" "kind" "Group" "name" "system:authenticated" }}
{{- with dig "pluginUsers" (list $everyone) .Values.rbac }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* Not empty if the audit webhook is installed. `helm upgrade --reuse-values` can leave the value unset. */}}
{{- define "holdfast.audit" -}}
{{ if and .Values.backup.enabled (dig "audit" true .Values.deletions) }}true{{ end }}
{{- end }}
