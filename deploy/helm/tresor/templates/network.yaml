{{- if .Values.networkPolicy.enabled }}
{{- $name := include "tresor.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "tresor.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  policyTypes: [Ingress]
  ingress:
    # Coordinators, workers and the Job that makes tokens may connect, and the clients in the values.
    - from:
        - podSelector:
            matchLabels: {{- include "tresor.selector" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {protocol: TCP, port: 7420}
    {{- with .Values.networkPolicy.metrics }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {protocol: TCP, port: 7421}
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-worker
  labels: {{- include "tresor.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  policyTypes: [Ingress]
  ingress:
    # Workers connect to workers, and so does the console, for files of recovery points. Workers outside of this Kubernetes cluster are among the
    # clients in the values.
    - from:
        - podSelector:
            matchLabels: {{- include "tresor.selector" . | nindent 14 }}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [worker, console]}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {protocol: TCP, port: 7422}
    {{- with .Values.networkPolicy.metrics }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {protocol: TCP, port: 7423}
    {{- end }}
{{- if and .Values.networkPolicy.console (gt (int .Values.console.replicas) 0) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-console
  labels: {{- include "tresor.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tresor.selector" . | nindent 6 }}
      app.kubernetes.io/component: console
  policyTypes: [Ingress]
  ingress:
    - from: {{- toYaml .Values.networkPolicy.console | nindent 8 }}
      ports:
        - {protocol: TCP, port: 7424}
{{- end }}
{{- end }}
