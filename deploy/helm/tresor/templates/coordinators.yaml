{{- $name := printf "%s-coordinator" (include "tresor.name" .) -}}
# Coordinators find each other by these names. Those that are not ready have names, too, because they need the others to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}s
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "tresor.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - {name: tresor, port: 7420, targetPort: tresor}
    # This port is here so that Prometheus also reads coordinators that are not ready, and nobody outside sees the metrics.
    - {name: metrics, port: 7421, targetPort: metrics}
---
# Workers and people reach any ready coordinator through this Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  {{- with .Values.coordinators.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.coordinators.service.type }}
  selector:
    {{- include "tresor.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - {name: tresor, port: 7420, targetPort: tresor}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "tresor.labels" . | nindent 4 }}
spec:
  # The cluster needs a majority of its coordinators.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  serviceName: {{ $name }}s
  replicas: {{ .Values.coordinators.replicas }}
  # All coordinators start at once. The first is never ready without a second, so a stopped cluster would otherwise not come back.
  podManagementPolicy: Parallel
  # The volumes hold the cluster's state. Kubernetes keeps them, also if you scale the cluster or delete it.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  template:
    metadata:
      labels:
        {{- include "tresor.selector" . | nindent 8 }}
        app.kubernetes.io/component: coordinator
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "tresor.name" . }}-bootstrap
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- include "tresor.podSecurity" . | nindent 8 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.coordinators.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "tresor.selector" . | nindent 18 }}
                  app.kubernetes.io/component: coordinator
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tresor.selector" . | nindent 20 }}
                    app.kubernetes.io/component: coordinator
          {{- end }}
      {{- with .Values.coordinators.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.coordinators.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers:
        # The first coordinator founds the cluster once. It writes the first token and the authority's fingerprint to a Secret. If the Secret
        # exists but the volume is empty, only the volume was lost. Then this coordinator joins like the others.
        - name: found
          image: {{ include "tresor.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [bash, -euo, pipefail, -c]
          args:
            - |
              umask 077
              kept=$TRESOR_HOME/founded
              if [ "$FOUND" = true ] && [ "${POD##*-}" = 0 ] && [ ! -e "$TRESOR_HOME/coordinator/identity" ] \
                && [ ! -s /run/tresor-admin/ca.fingerprint ]; then
                mkdir -p "$kept"
                tresor-found "$CLUSTER" "$ADDRESS" "$POD" "$kept"
              fi
              if [ -s "$kept/ca.fingerprint" ] && [ ! -e "$TRESOR_HOME/published" ]; then
                tresor-publish "$SECRET" "$kept"
                touch "$TRESOR_HOME/published"
              fi
              # The token is in the Secret now, so delete it from the volume.
              if [ -e "$TRESOR_HOME/published" ]; then rm -f "$kept/admin.token"; fi
          env: &env
            {{- include "tresor.env" . | nindent 12 }}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CLUSTER, value: {{ .Values.clusterName | quote }}}
            - {name: FOUND, value: {{ .Values.coordinators.found | quote }}}
            - {name: SECRET, value: {{ include "tresor.name" . }}-admin}
            - {name: ADDRESS, value: "$(POD).{{ $name }}s.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7420"}
            - {name: ADDRESSES, value: {{ include "tresor.coordinators" . | quote }}}
            - {name: ZONE, value: {{ .Values.coordinators.zone | quote }}}
          resources: &resources {{- toYaml .Values.coordinators.resources | nindent 12 }}
          securityContext: &security {{- include "tresor.security" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tresor}
            - {name: tmp, mountPath: /tmp}
            - {name: admin, mountPath: /run/tresor-admin, readOnly: true}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      containers:
        - name: coordinator
          image: {{ include "tresor.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [bash, -euo, pipefail, -c]
          args:
            - |
              join=()
              if [ ! -e "$TRESOR_HOME/coordinator/identity" ]; then
                # The Secret appears some time after the first coordinator leads.
                until [ -s /run/tresor-join/coordinator.token ]; do sleep 2; done
                join=(--join "$ADDRESSES" --token-file /run/tresor-join/coordinator.token --address "$ADDRESS" --name "$POD")
              fi
              exec tresor coordinator start --listen 0.0.0.0:7420 --http 0.0.0.0:7421 --zone "$ZONE" {{ if .Values.coordinators.itemMetrics }}--item-metrics {{ end }}"${join[@]}"
          env: *env
          ports:
            - {name: tresor, containerPort: 7420}
            - {name: metrics, containerPort: 7421}
          # Joining may take a minute, and so may reading a large state.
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
            periodSeconds: 5
            timeoutSeconds: 5
          resources: *resources
          securityContext: *security
          volumeMounts:
            - {name: data, mountPath: /var/lib/tresor}
            - {name: tmp, mountPath: /tmp}
            - {name: join, mountPath: /run/tresor-join, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 64Mi}}
        - {name: admin, secret: {secretName: {{ include "tresor.name" . }}-admin, optional: true, defaultMode: 0440}}
        - name: join
          secret:
            secretName: {{ include "tresor.name" . }}-join
            optional: true
            defaultMode: 0440
            items: [{key: coordinator.token, path: coordinator.token}]
        {{- include "tresor.account" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.coordinators.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.coordinators.storage.size }}
