# `helm test` commits a log entry and verifies that all members have the same state.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "kvorum.name" . }}-test
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "kvorum.jobLabels" . }}
  annotations:
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "kvorum.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: check
      {{- include "kvorum.command" . | nindent 6 }}
      args: [check]
      {{- include "kvorum.client" . | nindent 6 }}
  volumes:
    {{- include "kvorum.clientVolume" . | nindent 4 }}
