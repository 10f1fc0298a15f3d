# Receives mover results and admission requests. It has no selector: the leader manages the EndpointSlice, so that
# requests reach only the leader.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  type: ClusterIP
  ports:
    - name: https
      port: 443
      targetPort: 8443
      protocol: TCP
    - name: webhook
      port: 9443
      protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: metrics
spec:
  type: ClusterIP
  clusterIP: None
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 8081
      targetPort: http
      protocol: TCP
