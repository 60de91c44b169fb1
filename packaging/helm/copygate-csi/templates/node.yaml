{{- $kubelet := .Values.node.kubeletDir | clean }}
{{- $plugin := printf "%s/plugins/%s" $kubelet .Values.driverName }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "copygate.name" . }}-node
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "copygate.labels" . | nindent 4 }}
spec:
  minReadySeconds: 10
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  selector:
    matchLabels:
      {{- include "copygate.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        {{- include "copygate.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # The kernel accepts NBD's netlink commands only from the host's network namespace.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # The servers of ublk devices are known by their process IDs.
      hostPID: {{ eq .Values.node.attachBy "ublk" }}
      terminationGracePeriodSeconds: 90
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: {{ toJson .Values.node.tolerations }}
      securityContext: {runAsUser: 0, runAsGroup: 0}
      # It also runs with ublk, for devices that were attached before a change of attachBy.
      initContainers:
        - name: nbd
          restartPolicy: Always
          {{- include "copygate.container" . | nindent 10 }}
          args:
            - nbd
            - serve
            - --listen=unix:/run/nbd.sock
          resources: {{ toJson .Values.node.resources }}
          {{- include "copygate.unprivileged" . | nindent 10 }}
          volumeMounts:
            - {name: run, mountPath: /run}
            {{- include "copygate.identityMount" . | nindent 12 }}
      containers:
        - name: driver
          {{- include "copygate.container" . | nindent 10 }}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          args:
            - csi
            - --role=node
            - --endpoint=unix:///csi/csi.sock
            - --ready-file=/tmp/ready
            - --host-init=/host-init
            - --node-id=$(NODE_NAME)
            - --nbd-server=unix:/run/nbd.sock
            - --by={{ .Values.node.attachBy }}
            - {{ print "--driver-name=" .Values.driverName | quote }}
            - {{ print "--directory=" .Values.directory | quote }}
          {{- include "copygate.probe" . | nindent 10 }}
          resources: {{ toJson .Values.node.resources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run}
            - {name: dev, mountPath: /dev}
            - {name: host-init, mountPath: /host-init, readOnly: true}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            {{- include "copygate.identityMount" . | nindent 12 }}
        - name: registrar
          image: {{ .Values.sidecars.registrar | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - {{ printf "--kubelet-registration-path=%s/csi.sock" $plugin | quote }}
          # With SELinux, only a privileged container can reach the socket of another one.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: plugin, hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}}
        - {name: kubelet, hostPath: {path: {{ quote $kubelet }}, type: Directory}}
        - {name: registration, hostPath: {path: {{ print $kubelet "/plugins_registry" | quote }}, type: Directory}}
        # The state of the devices outlives the pod, and ends with the devices when the node restarts.
        - {name: run, hostPath: {path: /run/{{ .Values.driverName }}, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: host-init, hostPath: {path: /proc/1, type: Directory}}
        - {name: modules, hostPath: {path: /lib/modules, type: Directory}}
        {{- include "copygate.identityVolume" . | nindent 8 }}
