{{- if .Values.storageClass.create }}
{{- $class := .Values.storageClass }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $class.name | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ $class.default | quote }}
provisioner: {{ .Values.driverName | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy }}
mountOptions: {{ toJson $class.mountOptions }}
parameters:
  csi.storage.k8s.io/fstype: {{ $class.fsType }}
  {{- range $key, $value := $class.parameters }}
  {{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
  {{ quote $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
  {{- end }}
{{- end }}
{{- if include "copygate.snapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshots.className | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
driver: {{ .Values.driverName | quote }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
