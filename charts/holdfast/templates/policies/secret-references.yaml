{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# The operator reads a ClusterRepository's Secrets from any namespace. A user who chooses those Secrets, or where they
# are sent, must be able to read them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-secret-references
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [clusterrepositories]
        scope: Cluster
  matchConditions:
    - name: changes-credential-use
      expression: >-
        oldObject == null || ['backend', 'encryption', 'allowedNamespaces', 'credentialProjection', 'server'].exists(key,
        dyn(object.spec)[?key].orValue(null) != dyn(oldObject.spec)[?key].orValue(null))
  variables:
    - name: password
      expression: dyn(object.spec).encryption.passwordSecretRef
    - name: passwordNamespace
      expression: >-
        variables.password[?'namespace'].orValue('') == ''
        ? '{{ .Release.Namespace }}' : string(variables.password['namespace'])
    # The CRD allows exactly one kind of backend.
    - name: backend
      expression: >-
        dyn(object.spec).backend.map(kind, dyn(object.spec).backend[kind])[0]
        .?auth.?secretRef.orValue(variables.password)
    - name: backendNamespace
      expression: >-
        variables.backend[?'namespace'].orValue('') == ''
        ? variables.passwordNamespace : string(variables.backend['namespace'])
  validations:
    {{- range list "password" "backend" }}
    - expression: >-
        authorizer.group('').resource('secrets').namespace(variables.{{ . }}Namespace)
        .name(string(variables.{{ . }}.name)).check('get').allowed()
      reason: Forbidden
      message: using a Secret in a ClusterRepository needs the verb get on that Secret
      messageExpression: >-
        request.userInfo.username + ' may not use Secret ' + variables.{{ . }}Namespace + '/'
        + string(variables.{{ . }}.name) + ' in a ClusterRepository: this needs the verb get on the Secret.'
    {{- end }}
{{ include "holdfast.binding" (list . "holdfast-secret-references") }}
{{- end }}
