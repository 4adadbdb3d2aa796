{{/* The StatefulSet and Service name, which also prefixes all other resource names. */}}
{{- define "kvorum.name" -}}
{{- $name := contains "kvorum" .Release.Name | ternary .Release.Name (print .Release.Name "-kvorum") -}}
{{- if gt (len $name) 46 -}}
{{- fail (printf "the name %s has %d characters; the limit is 46, so choose a shorter name for the release" $name (len $name)) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "kvorum.tokenSecret" -}}
{{- .Values.token.existingSecret | default (print (include "kvorum.name" .) "-token") -}}
{{- end -}}

{{- define "kvorum.tlsSecret" -}}
{{- if and .Values.tls.existingSecret .Values.tls.issuerRef -}}
{{- fail "tls.existingSecret and tls.issuerRef are both set; set only one of them" -}}
{{- end -}}
{{- .Values.tls.existingSecret | default (print (include "kvorum.name" .) "-tls") -}}
{{- end -}}

{{/* Non-empty if the chart's built-in CA issues the certificate. */}}
{{- define "kvorum.hasAuthority" -}}
{{- if not (or .Values.tls.existingSecret .Values.tls.issuerRef) }}true{{ end -}}
{{- end -}}

{{/* The arguments of the command that creates or renews the certificate. */}}
{{- define "kvorum.certificateArguments" -}}
- --authority={{ include "kvorum.name" . }}-authority
- --tls={{ include "kvorum.tlsSecret" . }}
- --days={{ .Values.tls.days }}
{{- range include "kvorum.hosts" . | fromYamlArray }}
- --host={{ . }}
{{- end }}
{{- end -}}

{{/* The Service hostnames to include in the certificate. */}}
{{- define "kvorum.hosts" -}}
{{- $name := include "kvorum.name" . -}}
- {{ $name }}
- {{ $name }}.{{ .Release.Namespace }}
- {{ $name }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* How the chart itself reaches the API. The scheme is also the name of the port. */}}
{{- define "kvorum.scheme" }}{{ if .Values.httpsOnly }}https{{ else }}http{{ end }}{{ end -}}
{{- define "kvorum.port" }}{{ if .Values.httpsOnly }}8501{{ else }}8500{{ end }}{{ end -}}

{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Selects server pods, but not Job pods. */}}
{{- define "kvorum.selector" -}}
{{ include "kvorum.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* Labels for Job and test pods, as JSON. Without a component label, they never receive a node's traffic. */}}
{{- define "kvorum.jobLabels" -}}
{{ merge (include "kvorum.labels" . | fromYaml) (omit (.Values.podLabels | default dict) "app.kubernetes.io/component") | toJson }}
{{- end -}}

{{/* Resource metadata. Takes a list of the root context and a name suffix. */}}
{{- define "kvorum.metadata" -}}
{{- $ := first . -}}
name: {{ include "kvorum.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "kvorum.labels" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end -}}

{{/* The settings as JSON, omitting nulls, which is how Helm unsets a value. */}}
{{- define "kvorum.settings" -}}
{{- $settings := dict -}}
{{- range $name, $value := .Values.settings -}}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings $name $value }}{{ end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end -}}

{{/* Format a value as a string. By default, Helm would print a large number from a file as 1e+06. */}}
{{- define "kvorum.text" -}}
{{- kindIs "string" . | ternary . (toJson .) -}}
{{- end -}}

{{/* Common pod fields. */}}
{{- define "kvorum.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* Common container fields. */}}
{{- define "kvorum.container" -}}
image: "{{ .Values.image.repository }}:{{ include "kvorum.text" (.Values.image.tag | default .Chart.AppVersion) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* A container that runs one command. */}}
{{- define "kvorum.command" -}}
{{ include "kvorum.container" . }}
resources:
  requests: {cpu: 100m, memory: 64Mi}
  limits: {memory: 256Mi}
{{- end -}}

{{/* API client configuration. The token is optional because Argo CD may create its Secret after the hook. */}}
{{- define "kvorum.client" -}}
env:
  - name: KVORUM_HTTP_ADDR
    value: {{ include "kvorum.scheme" . }}://{{ include "kvorum.name" . }}:{{ include "kvorum.port" . }}
  - name: KVORUM_HTTP_TOKEN
    valueFrom:
      secretKeyRef: {name: {{ include "kvorum.tokenSecret" . | quote }}, key: token, optional: true}
  {{- if .Values.httpsOnly }}
  - {name: KVORUM_CACERT, value: /secrets/trust/ca.crt}
  {{- end }}
volumeMounts:
  - {name: trust, mountPath: /secrets/trust, readOnly: true}
{{- end -}}

{{/* The CA certificate volume for API clients. It's optional because the first hook starts before the Secret exists. */}}
{{- define "kvorum.clientVolume" -}}
- name: trust
  secret: {secretName: {{ include "kvorum.tlsSecret" . | quote }}, items: [{key: ca.crt, path: ca.crt}], optional: true}
{{- end -}}
