{{- range $server := include "tercet.servers" . | fromYaml }}
{{- range $isHeadless := list false true }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $server.name }}{{ if $isHeadless }}-nodes{{ end }}
  labels: {{ merge (dict "tercet.io/headless" (toString $isHeadless)) $server.labels | toJson }}
spec:
  {{- if $isHeadless }}
  clusterIP: None
  # A node must find the others before any of them is ready.
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{ toJson $server.labels }}
  ports:
    {{- range $listener, $port := $server.ports }}
    - {name: {{ $listener }}, port: {{ $port }}, targetPort: {{ $listener }}}
    {{- end }}
{{- end }}
{{- end }}
