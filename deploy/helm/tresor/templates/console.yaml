{{- if gt (int .Values.console.replicas) 0 }}
{{- $name := printf "%s-console" (include "tresor.name" .) -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
  {{- with .Values.console.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.console.service.type }}
  selector:
    {{- include "tresor.selector" . | nindent 4 }}
    app.kubernetes.io/component: console
  ports:
    - {name: web, port: {{ if .Values.console.tlsSecret }}443{{ else }}80{{ end }}, targetPort: web}
---
# The console keeps nothing, so any of them answers any browser.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "tresor.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  replicas: {{ .Values.console.replicas }}
  selector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: console
  template:
    metadata:
      labels:
        {{- include "tresor.selector" . | nindent 8 }}
        app.kubernetes.io/component: console
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- include "tresor.podSecurity" . | nindent 8 }}
      {{- with .Values.console.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.console.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: console
          image: {{ include "tresor.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --cluster={{ include "tresor.coordinators" . }}
            - console
            - --ca-fingerprint=$(FINGERPRINT)
            - --listen=0.0.0.0:7424
            {{- if .Values.console.tlsSecret }}
            - --certificate=/run/tresor-tls/tls.crt
            - --key=/run/tresor-tls/tls.key
            {{- else }}
            - --behind-proxy
            {{- end }}
          env:
            {{- include "tresor.env" . | nindent 12 }}
            # The fingerprint is no secret. The first administrator's token, which is beside it, does not come into this pod.
            - name: FINGERPRINT
              valueFrom:
                secretKeyRef: {name: {{ include "tresor.name" . }}-admin, key: ca.fingerprint}
          ports:
            - {name: web, containerPort: 7424}
          readinessProbe:
            httpGet: {path: /sign-in, port: web, scheme: {{ if .Values.console.tlsSecret }}HTTPS{{ else }}HTTP{{ end }}}
            periodSeconds: 10
            timeoutSeconds: 5
          resources: {{- toYaml .Values.console.resources | nindent 12 }}
          securityContext: {{- include "tresor.security" . | nindent 12 }}
          volumeMounts:
            - {name: home, mountPath: /var/lib/tresor}
            {{- if .Values.console.tlsSecret }}
            - {name: tls, mountPath: /run/tresor-tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: home, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- with .Values.console.tlsSecret }}
        - {name: tls, secret: {secretName: {{ . }}, defaultMode: 0440}}
        {{- end }}
{{- with .Values.console.ingress }}
{{- if .host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "tresor.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - hosts: [{{ .host | quote }}]
      secretName: {{ .tlsSecret | default (printf "%s-web" $name) }}
  rules:
    - host: {{ .host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $name }}, port: {name: web}}}
{{- end }}
{{- end }}
{{- end }}
