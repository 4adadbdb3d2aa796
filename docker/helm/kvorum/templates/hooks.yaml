{{- /*
A Job that runs before Helm changes anything. It needs nothing that the release itself creates, so it
can't deadlock with --wait, or with Argo CD, which also runs upgrade hooks on the first sync.
Its RBAC resources are deleted on success. A failed Job is kept so that you can read its logs.
*/}}
{{- define "kvorum.hook" -}}
annotations:
  helm.sh/hook: pre-install,pre-upgrade,pre-rollback
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $name := include "kvorum.name" . }}
{{- $secrets := list }}
{{- if not .Values.token.existingSecret }}
  {{- $secrets = append $secrets (include "kvorum.tokenSecret" .) }}
{{- end }}
{{- if include "kvorum.hasAuthority" . }}
  {{- $secrets = concat $secrets (list (print $name "-authority") (include "kvorum.tlsSecret" .)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvorum.metadata" (list . "-hooks") | nindent 2 }}
  {{- include "kvorum.hook" 0 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kvorum.metadata" (list . "-hooks") | nindent 2 }}
  {{- include "kvorum.hook" 0 | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}]}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ $name }}-{{ . }}
      {{- end }}
  {{- with $secrets }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]} # Kubernetes can't limit this to names
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson . }}}
  {{- end }}
  {{- if include "kvorum.hasAuthority" . }}
  - {apiGroups: [""], resources: [secrets], verbs: [update], resourceNames: [{{ include "kvorum.tlsSecret" . }}]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kvorum.metadata" (list . "-hooks") | nindent 2 }}
  {{- include "kvorum.hook" 1 | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hooks}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-hooks, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . "-prepare") | nindent 2 }}
  {{- include "kvorum.hook" 2 | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 280 # don't scale the cluster down after Helm's 300-second timeout has passed
  template:
    metadata:
      labels: {{ include "kvorum.jobLabels" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-hooks
      restartPolicy: Never
      {{- if $secrets }}
      initContainers:
        - name: secrets
          {{- include "kvorum.command" . | nindent 10 }}
          args:
            - kubernetes
            - secrets
            {{- if not .Values.token.existingSecret }}
            - --token={{ include "kvorum.tokenSecret" . }}
            {{- end }}
            {{- if include "kvorum.hasAuthority" . }}
            {{- include "kvorum.certificateArguments" . | nindent 12 }}
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      {{- end }}
      containers:
        - name: members
          {{- include "kvorum.command" . | nindent 10 }}
          args:
            - kubernetes
            - prepare
            - {{ $name }}
            - --replicas={{ .Values.replicas }}
            {{- range $setting, $_ := include "kvorum.settings" . | fromJson }}
            - {{ print "--setting=" $setting | quote }}
            {{- end }}
          {{- include "kvorum.client" . | nindent 10 }}
      volumes:
        {{- include "kvorum.clientVolume" . | nindent 8 }}
        - name: tmp
          emptyDir: {medium: Memory}
