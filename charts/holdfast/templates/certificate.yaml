{{- if eq (((.Values.webhook).tls).mode | default "self") "cert-manager" }}
{{- $issuer := (.Values.webhook.certManager).issuerRef | default dict }}
{{- if not $issuer.name }}
{{- $issuer = dict "name" "holdfast-ca" "kind" "Issuer" }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: holdfast-selfsigned
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: holdfast-ca
  secretName: holdfast-ca
  duration: 87600h
  # Running mover Jobs trust the CA they started with, so renewal must keep the key.
  privateKey:
    rotationPolicy: Never
  issuerRef:
    name: holdfast-selfsigned
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: holdfast-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  ca:
    secretName: holdfast-ca
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: holdfast-serving-cert
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  secretName: holdfast-serving-cert
  dnsNames:
    - holdfast.{{ .Release.Namespace }}.svc
    - holdfast.{{ .Release.Namespace }}.svc.cluster.local
  usages: [digital signature, key encipherment, server auth]
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
{{- end }}
