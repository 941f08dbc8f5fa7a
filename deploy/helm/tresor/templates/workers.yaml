{{- if ne .Values.workers.kind "None" }}
{{- $name := printf "%s-worker" (include "tresor.name" .) -}}
{{- $daemon := eq .Values.workers.kind "DaemonSet" -}}
{{- $restorePaths := .Values.workers.restorePaths -}}
# These settings say how to reach the stores. Their secrets are in files.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "tresor.labels" . | nindent 4 }}
data:
  config.toml: |
    {{- .Values.workers.config | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}s
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: worker
spec:
  clusterIP: None
  selector:
    {{- include "tresor.selector" . | nindent 4 }}
    app.kubernetes.io/component: worker
  ports:
    - {name: slots, port: 7422, targetPort: slots}
    - {name: metrics, port: 7423, targetPort: metrics}
---
apiVersion: apps/v1
kind: {{ .Values.workers.kind }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: worker
spec:
  selector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  {{- if $daemon }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  {{- else }}
  serviceName: {{ $name }}s
  replicas: {{ .Values.workers.replicas }}
  podManagementPolicy: Parallel
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "tresor.selector" . | nindent 8 }}
        app.kubernetes.io/component: worker
      annotations:
        checksum/config: {{ .Values.workers.config | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Kubernetes keeps the old name if a rollback only omits this field.
      serviceAccountName: {{ .Values.workers.serviceAccountName | default "default" }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.workers.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "tresor.podSecurity" . | nindent 8 }}
        {{- with .Values.workers.supplementalGroups }}
        supplementalGroups: {{- toYaml . | nindent 10 }}
        {{- end }}
      {{- with .Values.workers.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.workers.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $daemon }}
      initContainers:
        # Kubernetes makes a missing folder of the node for root, and an existing folder may belong to anybody.
        - name: own
          image: {{ include "tresor.workerImage" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [chown, -R, "10001:10001", /var/lib/tresor]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN, DAC_READ_SEARCH]}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tresor}
      {{- end }}
      containers:
        - name: worker
          image: {{ include "tresor.workerImage" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.workers.readAnyFile }}
          # Kubernetes gives capabilities only to root. So the container begins as root. Before the worker starts, it becomes the user who owns the
          # worker's data, and keeps only these capabilities. So the same user owns the data, whether the worker may read any file or not.
          {{- $powers := ternary "+dac_read_search,+dac_override,+chown,+fowner" "+dac_read_search" (gt (len $restorePaths) 0) }}
          command:
            - setpriv
            - --reuid=10001
            - --regid=10001
            - --keep-groups
            - --inh-caps=-all,{{ $powers }}
            - --ambient-caps=-all,{{ $powers }}
            - --
            - /usr/bin/tresor
          {{- end }}
          args:
            - worker
            - start
            - --join={{ include "tresor.coordinators" . }}
            - --token-file=/run/tresor-join/worker.token
            - --name=$(NAME)
            - --permits={{ .Values.workers.permits }}
            - --metrics-address=0.0.0.0:7423
            {{- with .Values.workers.region }}
            - --region={{ . }}
            {{- end }}
            {{- range $key, $value := .Values.workers.labels }}
            - --label={{ $key }}={{ $value }}
            {{- end }}
            {{- range .Values.workers.options }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "tresor.env" . | nindent 12 }}
            # /tmp stays read-only, so the worker refuses to restore a disk there. Otherwise the disk would be in memory, and vanish with the pod.
            - {name: TMPDIR, value: /run/tresor-tmp}
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: {{ ternary "spec.nodeName" "metadata.name" $daemon }}}}}
          ports:
            - {name: slots, containerPort: 7422}
            - {name: metrics, containerPort: 7423}
          # A worker can join only when the cluster has a leader.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
          resources: {{- toYaml .Values.workers.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            {{- if .Values.workers.readAnyFile }}
            runAsNonRoot: false
            runAsUser: 0
            runAsGroup: 0
            capabilities: {drop: [ALL], add: [SETUID, SETGID, DAC_READ_SEARCH{{ if $restorePaths }}, DAC_OVERRIDE, CHOWN, FOWNER{{ end }}]}
            {{- else }}
            capabilities: {drop: [ALL]}
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tresor}
            - {name: config, mountPath: /var/lib/tresor/config.toml, subPath: config.toml, readOnly: true}
            - {name: join, mountPath: /run/tresor-join, readOnly: true}
            - {name: tmp, mountPath: /run/tresor-tmp}
            {{- if .Values.workers.storeSecret }}
            - {name: stores, mountPath: /run/tresor-stores, readOnly: true}
            {{- end }}
            {{- range $index, $path := .Values.workers.hostPaths }}
            {{- if not (has $path $restorePaths) }}
            - {name: disks-{{ $index }}, mountPath: {{ $path }}, readOnly: true, mountPropagation: HostToContainer}
            {{- end }}
            {{- end }}
            {{- range $index, $path := $restorePaths }}
            - {name: restored-{{ $index }}, mountPath: {{ $path }}, mountPropagation: HostToContainer}
            {{- end }}
            {{- with .Values.workers.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- with .Values.workers.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 64Mi}}
        # The pod starts only when this Secret exists. A worker that has joined needs no token, but do not delete the Secret.
        - name: join
          secret:
            secretName: {{ include "tresor.name" . }}-join
            defaultMode: 0440
            items: [{key: worker.token, path: worker.token}]
        {{- with .Values.workers.storeSecret }}
        - {name: stores, secret: {secretName: {{ . }}, defaultMode: 0440}}
        {{- end }}
        {{- range $index, $path := .Values.workers.hostPaths }}
        {{- if not (has $path $restorePaths) }}
        - {name: disks-{{ $index }}, hostPath: {path: {{ $path }}, type: Directory}}
        {{- end }}
        {{- end }}
        {{- range $index, $path := $restorePaths }}
        - {name: restored-{{ $index }}, hostPath: {path: {{ $path }}, type: Directory}}
        {{- end }}
        {{- if $daemon }}
        - {name: data, hostPath: {path: {{ .Values.workers.hostData }}, type: DirectoryOrCreate}}
        {{- end }}
  {{- if not $daemon }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.workers.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.workers.storage.size }}
  {{- end }}
{{- end }}
