{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# spec.server makes the operator create a Deployment and a Service, so its author must be allowed to create them too.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-ui-authors
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [repositories, clusterrepositories]
  matchConditions:
    - name: changes-the-ui
      expression: >-
        has(object.spec.server) && (oldObject == null || ['server', 'backend', 'encryption', 'moverDefaults'].exists(key,
        dyn(object.spec)[?key].orValue(null) != dyn(oldObject.spec)[?key].orValue(null)))
  variables:
    - name: target
      expression: >-
        request.kind.kind == 'Repository' ? request.namespace
        : string(dyn(object.spec).server[?'namespace'].orValue('{{ .Release.Namespace }}'))
  validations:
    - expression: >-
        authorizer.group('apps').resource('deployments').namespace(variables.target).check('create').allowed()
        && authorizer.group('').resource('services').namespace(variables.target).check('create').allowed()
      reason: Forbidden
      message: spec.server needs the verb create on Deployments and Services
      messageExpression: >-
        request.userInfo.username + ' may not configure spec.server: this needs the verb create on Deployments and'
        + ' Services in namespace ' + variables.target + '.'
{{ include "holdfast.binding" (list . "holdfast-ui-authors") }}
---
# Limits the operator to the Deployments and Services of kopia's web UI. workloads.yaml confines their pods.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-ui-objects
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: ["", apps]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [services, deployments]
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  validations:
    - expression: >-
        [dyn(oldObject), dyn(object)].all(o, o == null
        || (o.metadata.?labels[?'app.kubernetes.io/component'].orValue('') == 'kopia-server'
        && o.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') in ['holdfast', 'kopiur']))
        && (object == null || request.kind.kind != 'Service'
        || (dyn(object).spec.?selector[?'app.kubernetes.io/component'].orValue('') == 'kopia-server'
        && !has(dyn(object).spec.externalIPs) && !has(dyn(object).spec.externalName)))
      reason: Forbidden
      message: the operator writes only the Deployments and Services of the web UI
      messageExpression: >-
        request.userInfo.username + ' may not write ' + request.kind.kind + ' ' + request.namespace + '/' + request.name
        + ': the operator writes only the Deployments and Services of the web UI. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-ui-objects") }}
{{- end }}
