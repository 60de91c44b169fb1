{{- $name := printf "%s-controller" (include "copygate.name" .) }}
{{- $sidecars := dict "provisioner" (list "--default-fstype=ext4") "attacher" list "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if include "copygate.snapshots" . }}{{ $_ := set $sidecars "snapshotter" list }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
spec:
  minReadySeconds: 10
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels:
      {{- include "copygate.selector" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        {{- include "copygate.labels" . | nindent 8 }}
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: {{ $name }}
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "copygate.selector" . | nindent 20 }}
                    app.kubernetes.io/component: controller
      # The driver's socket admits only its own user.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10809
        runAsGroup: 10809
        fsGroup: 10809
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          {{- include "copygate.container" . | nindent 10 }}
          args:
            - csi
            - --role=controller
            - --endpoint=unix:///csi/csi.sock
            - --ready-file=/tmp/ready
            - {{ print "--driver-name=" .Values.driverName | quote }}
            - {{ print "--directory=" .Values.directory | quote }}
            {{- with .Values.identitySecret }}
            - {{ print "--identity-secret=" . | quote }}
            {{- end }}
            {{- if .Values.recycleBin }}
            - --recycle-bin
            {{- end }}
          {{- include "copygate.probe" . | nindent 10 }}
          resources: {{ toJson .Values.controller.resources }}
          {{- include "copygate.unprivileged" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: tmp, mountPath: /tmp}
            {{- include "copygate.identityMount" . | nindent 12 }}
        {{- range $sidecar, $options := $sidecars }}
        - name: {{ $sidecar }}
          image: {{ get $.Values.sidecars $sidecar | quote }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=120s") $options | toJson }}
          {{- include "copygate.unprivileged" $ | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: tmp, emptyDir: {medium: Memory}}
        {{- include "copygate.identityVolume" . | nindent 8 }}
