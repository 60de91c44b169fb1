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
  {{- include "copygate.parameters" $class.parameters }}
{{- end }}
{{- if and (.Values.shared).enabled .Values.shared.storageClass.create }}
{{- $class := .Values.shared.storageClass }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $class.name | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
provisioner: {{ .Values.driverName | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy }}
mountOptions: {{ toJson $class.mountOptions }}
parameters:
  type: shared
  {{- include "copygate.parameters" $class.parameters }}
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
