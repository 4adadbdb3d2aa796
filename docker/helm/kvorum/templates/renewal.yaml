{{- $name := include "kvorum.name" . }}
{{- if include "kvorum.hasAuthority" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvorum.metadata" (list . "-renew") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kvorum.metadata" (list . "-renew") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ $name }}-authority]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, update], resourceNames: [{{ include "kvorum.tlsSecret" . }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kvorum.metadata" (list . "-renew") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-renew}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-renew, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "kvorum.metadata" (list . "-renew") | nindent 2 }}
spec:
  schedule: {{ quote .Values.tls.schedule }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 600 # a Job that hangs would block all later ones
      template:
        metadata:
          labels: {{ include "kvorum.jobLabels" . }}
          {{- with .Values.podAnnotations }}
          annotations: {{ toJson . }}
          {{- end }}
        spec:
          {{- include "kvorum.pod" . | nindent 10 }}
          serviceAccountName: {{ $name }}-renew
          restartPolicy: Never
          containers:
            - name: secrets
              {{- include "kvorum.command" . | nindent 14 }}
              args:
                - kubernetes
                - secrets
                {{- include "kvorum.certificateArguments" . | nindent 16 }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: tmp
              emptyDir: {medium: Memory}
{{- else if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvorum.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "kvorum.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ $name }} # nodes recognize each other by this name, which must also be a DNS name
  dnsNames:
    {{- include "kvorum.hosts" . | nindent 4 }}
  duration: {{ mul .Values.tls.days 24 }}h
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
