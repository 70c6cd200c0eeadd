{{- if .Values.serviceMonitor.enabled }}
{{- range include "tercet.servers" . | fromYaml }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .name }}
  labels: {{ merge (dict) $.Values.serviceMonitor.labels .labels | toJson }}
spec:
  # The alerts of deploy/grafana expect the jobs tercet-queue and tercet-app.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ merge (dict "tercet.io/headless" "true") .labels | toJson }}
  endpoints:
    - port: http
      path: /metrics
      scheme: https
      interval: {{ $.Values.serviceMonitor.interval }}
      relabelings:
        - {targetLabel: cluster, replacement: "{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
      authorization:
        credentials: {name: {{ (include "tercet.secrets" $ | fromYaml).metricsToken | quote }}, key: token}
      tlsConfig:
        serverName: {{ .name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ (first .nodes).name }}-tls, key: ca.crt}
{{- end }}
{{- end }}
