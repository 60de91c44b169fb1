{{- if (.Values.shared).enabled }}
{{- $kubelet := .Values.node.kubeletDir | clean }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "copygate.name" . }}-mounts
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
spec:
  # The mounts end with this pod, so an upgrade of the chart must not replace it.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "copygate.selector" . | nindent 6 }}
      app.kubernetes.io/component: mounts
  template:
    metadata:
      labels:
        {{- include "copygate.labels" . | nindent 8 }}
        app.kubernetes.io/component: mounts
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # A mount reads the groups and the pending signals of its callers in /proc.
      hostPID: true
      terminationGracePeriodSeconds: 90
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: {{ toJson .Values.node.tolerations }}
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: mounts
          {{- include "copygate.container" . | nindent 10 }}
          args:
            - csi
            - mounts
            - --ready-file=/tmp/ready
          {{- include "copygate.probe" . | nindent 10 }}
          resources: {{ toJson .Values.shared.resources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run}
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            {{- include "copygate.identityMount" . | nindent 12 }}
      volumes:
        - {name: kubelet, hostPath: {path: {{ quote $kubelet }}, type: Directory}}
        # The node's driver finds the socket of this pod there.
        - {name: run, hostPath: {path: /run/{{ .Values.driverName }}, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: modules, hostPath: {path: /lib/modules, type: Directory}}
        {{- include "copygate.identityVolume" . | nindent 8 }}
{{- end }}
