{{- define "copygate.name" -}}
{{ .Release.Name | trunc 50 | trimSuffix "-" }}
{{- end }}

{{/* Objects outside a namespace need a name that no other release has. */}}
{{- define "copygate.clusterName" -}}
{{ .Values.driverName }}-controller
{{- end }}

{{- define "copygate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "copygate.labels" -}}
{{ include "copygate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Empty without snapshots. */}}
{{- define "copygate.snapshots" -}}
{{- $enabled := toString .Values.snapshots.enabled }}
{{- $installed := .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
{{- if or (eq $enabled "true") (and (eq $enabled "auto") $installed) }}yes{{ end }}
{{- end }}

{{/* The start of a container that runs `copygate`, up to the items of its `env`. */}}
{{- define "copygate.container" -}}
{{- $repository := required "set image.repository to your copy of the Copygate image" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [tini, -s, --, copygate]
env:
  - name: COPYGATE_MDS
    value: {{ join "," .Values.mds | required "set mds to the addresses of the metadata servers" | quote }}
  {{- with .Values.mdsGrpc }}
  - name: COPYGATE_MDS_GRPC
    value: {{ join "," . | quote }}
  {{- end }}
  - name: COPYGATE_IDENTITY
    value: {{ if .Values.identitySecret }}/identity{{ else }}none{{ end }}
{{- end }}

{{- define "copygate.identityMount" -}}
{{- if .Values.identitySecret -}}
- {name: identity, mountPath: /identity, readOnly: true}
{{- end }}
{{- end }}

{{- define "copygate.identityVolume" -}}
{{- with .Values.identitySecret -}}
- name: identity
  secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}

{{- define "copygate.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
For a container with --ready-file=/tmp/ready. The probe ends with its first success and practically
never gives up, so an outage of the cluster neither restarts a pod nor makes it unready. A rolling
update would replace all unready pods at the same time.
*/}}
{{- define "copygate.probe" -}}
startupProbe:
  exec: {command: [test, -e, /tmp/ready]}
  periodSeconds: 10
  timeoutSeconds: 30
  failureThreshold: 10000000
{{- end }}

{{- define "copygate.parameters" -}}
{{- range $key, $value := . }}
{{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
  {{ quote $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
{{- end }}
{{- end }}
